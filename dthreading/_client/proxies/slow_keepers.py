# SPDX-License-Identifier: Apache-2.0
"""Explains a call that got no answer because another process keeps the lock and has not given it back."""

from __future__ import annotations

from dthreading._client.calls import runtime
from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.process.public_calls import describe
from dthreading._client.proxies.process_records import excludes
from dthreading._client.session.calls import Target
from dthreading._client.session.lease import State
from dthreading.errors import DThreadingError, GroupUnreachable

__all__ = ["blame_keeper"]


def blame_keeper(target: Target, operation: str) -> None:
    """Raises an error that names the keeper, if the group answers and the object is kept by another process."""
    client = runtime.client()
    if not excludes(target.kind, target.arguments) or getattr(client, "state", None) is not State.CONNECTED:
        return
    try:
        rows = ask_any(client.settings, "locks", (target.name,))
    except (OSError, DThreadingError):
        return
    for row in rows:
        if (row["namespace"], row["name"]) == (target.namespace, target.name) and row.get("kept"):
            keeper = ", ".join(holder["label"] for holder in row["holders"])
            raise GroupUnreachable(
                f"{describe(operation, target)}: it is kept by {keeper}, which has not given it back for"
                f" {client.settings.lease:g} s. That process is stopped, cut off or in a long C call; the group answers"
            ) from None
