# SPDX-License-Identifier: Apache-2.0
"""The lifetimes of releases up to 0.3.0, which knew neither runs nor processes.

A namespace owns its unnamed objects, and is `Reset` once it has had no session for a lease. That still applies to all
objects below machine version 5, so that old logs are replayed as they were written. Later it applies to the objects of
old clients and of test runs. `lifetimes` has the rules for all others.
"""

from dthreading.wire.handles import has_flags
from replicas.machine.sessions import Session
from replicas.machine.state import MachineState
from replicas.migration.versions import NOTES_SINCE
from replicas.objects.owners import is_namespace

__all__ = ["ends_by_reset", "has_old_client", "predates_runs"]


def predates_runs(state: MachineState) -> bool:
    """Whether the group is at a machine version without runs, in which notes, `Died` and `Finish` are ignored."""
    return state.limits.machine_version < NOTES_SINCE


def ends_by_reset(state: MachineState, owner: str) -> bool:
    """Whether an owner without sessions ends by `Reset`, which drops its objects at once, and not by `Finish`."""
    return is_namespace(owner) or predates_runs(state)


def has_old_client(session: Session) -> bool:
    """Whether the session's client may be of 0.3.0 or earlier: it has sent neither a note nor a handle with flags."""
    return not session.process and not has_flags(session.handle_top)
