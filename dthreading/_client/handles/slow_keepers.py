# SPDX-License-Identifier: Apache-2.0
"""Explains a call that got no answer because another process keeps its lock.

A process may *keep* a lock between its own uses (see `locks.kept`). The group defers the calls of other processes until
the keeper gives the lock back. So to them a stalled keeper looks like an unreachable group, and the usual error would
send its reader to look at the servers.
"""

from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.kinds import excludes
from dthreading._client.process.stacks import describe
from dthreading._client.session.calls import Target
from dthreading._client.session.lease import State
from dthreading._client.transport import runtime
from dthreading._system.advice import escape_controls
from dthreading.errors import (
    DThreadingError,
    GroupUnreachable,
)


def blame_keeper(target: Target, operation: str) -> None:
    """After a GroupUnreachable, raises a more precise one if a keeper is the cause. Otherwise it returns."""
    client = runtime.client(target.group)
    if not excludes(target.kind, target.arguments):
        return  # only locks and semaphores can be kept
    if getattr(client, "state", None) is not State.CONNECTED:  # a stand-in for the client may have no state
        return
    try:
        rows = ask_any(client.settings, "locks", (target.name,))
    except OSError, DThreadingError:
        return  # the caller raises its original error
    for row in rows:
        if (row["namespace"], row["name"]) == (target.namespace, target.name) and row.get("kept"):
            keeper = ", ".join(escape_controls(holder["label"]) for holder in row["holders"])
            raise GroupUnreachable(
                f"{describe(operation, target)}: it is kept by {keeper}, which has not given it back for"
                f" {client.settings.lease:g} s. That process is stopped, disconnected or in a long C call. The group"
                " itself is reachable"
            ) from None
