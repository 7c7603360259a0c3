# SPDX-License-Identifier: Apache-2.0
"""A command that comes alone, or a few, from the client's call to the answer: see `Paxos`, whose rule holds here,
too. Each function steps aside, having changed nothing, or does what the replica would have done, and says what its
`take` would have said.

The shell calls `tick` first, as ever, and comes here where no turn is due. What these have said it does at once: that
is on its disk before it asks for anything else, or it calls `wait`.
"""

# ruff: noqa: SLF001 - it does in one go what the replica does step by step

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dthreading.wire.limits import ARGUMENTS_MAX
from replicas.objects import OPERATION_NAMES, READ_NAMES
from replicas.paxos.core import FEW
from replicas.replica.hosting import Pending
from replicas.replica.upgrading import needs_the_newest

if TYPE_CHECKING:
    from dthreading.wire.messages import Call, ToClient
    from replicas.paxos.core import Said
    from replicas.paxos.messages import Accept, Accepted
    from replicas.paxos.types import Entry, Record
    from replicas.replica.core import Replica

__all__ = ["accepted", "called", "catch_up", "lined_up", "proposed", "synced", "wait"]

_CHANGES: Final = frozenset(OPERATION_NAMES) - frozenset(READ_NAMES) - {"call"}  # that one goes to a host first


def called(core: Replica, connection: int, call: Call, body: bytes) -> Said | None:
    """A client of this leader asks for something: what its followers are to hear, and its disk."""
    if core.disturbed and not _is_at_rest(core):
        return None
    hosting = core._hosting
    link = hosting._links.get(connection)
    if link is None or link.session != call.session or link.unasked < 1 or link.forbidden:
        return None
    if call.operation not in _CHANGES or len(call.arguments) > ARGUMENTS_MAX or body in hosting._pending:
        return None
    if core._leadership is None or (core._on_demand and needs_the_newest(call)):
        return None
    if core._leadership.sparing.spared and core._leadership.sparing.in_the_way_of(call):
        return None
    said = core.paxos.propose_alone(body)
    if said is not None:
        link.unasked -= 1
        link.pending += 1
        hosting._pending[body] = Pending(connection, call)
    return said


def lined_up(core: Replica) -> Said | None:
    """A few commands have come together, and nothing else is due: what `take` would say."""
    values = core._to_propose
    if not 0 < len(values) <= FEW or core._leapt or core._postponed or core._informed or core.paxos.due:
        return None
    if core._leadership is None or core._leadership.due or core._members.due or core._forwarding.due:
        return None
    if core._cutting.busy or core._auditing.busy or not core._output.is_empty:
        return None
    said = core.paxos.propose_alone(*values)
    if said is not None:
        values.clear()
    return said


def accepted(core: Replica, source: int, message: Accepted) -> list[tuple[int, ToClient]] | None:
    """A follower of this leader has the last commands: what clients are to hear. If `core.disturbed` after that, there
    is more for `take` to say.
    """
    if core.disturbed and not _is_at_rest(core):
        return None
    entries = core.paxos.accepted_alone(source, message)
    if entries is None:
        return None
    output = core._output
    replies = output.to_clients
    if entries:
        assert core._leadership is not None
        if _apply(core, entries) and not core._leadership.due:
            output.to_clients = []
            return replies
        core._leapt = core.disturbed = True
        return []
    return replies


def proposed(core: Replica, source: int, message: Accept) -> Said | None:
    """The leader proposes one command: what this follower's disk is to hear, and then the leader. After that,
    `catch_up` applies the one before.
    """
    if core._postponed or core._cutting.busy or (core.disturbed and not _is_at_rest(core)):
        return None
    found = core.paxos.accept_alone(source, message)
    if found is None:
        return None
    said, core._postponed = found
    return said


def catch_up(core: Replica) -> None:
    """`core.catch_up`. If `core.disturbed` after it, there is something for `take` to say."""
    postponed, core._postponed = core._postponed, []
    if not _apply(core, postponed) or core._output.to_clients:
        core.disturbed = True


def synced(core: Replica, batch: int) -> bool:
    """A leader's disk has its command, before anything else came. Whether there is something for `take` to say: in a
    group of one it is chosen with that.
    """
    if len(core.paxos.configuration.members) > 1:
        return False
    core.synced(batch)
    return True


def wait(core: Replica, persist: list[Record]) -> None:
    """What was said last is not on disk yet, and something else may come before it is: `core.synced` will tell."""
    core.paxos.wait_alone(persist)


def _apply(core: Replica, entries: list[Entry]) -> bool:
    """Whether there were answers to clients at most. What stands behind an entry that did more is left to `take`."""
    for at, entry in enumerate(entries, 1):
        if not core._apply(entry):
            core._postponed = entries[at:]
            return False
    return True


def _is_at_rest(core: Replica) -> bool:
    """Whether `take` would say nothing. Once that is so, only `disturbed` need be looked at."""
    leadership = core._leadership
    core.disturbed = core.due or core._learns or (leadership is not None and leadership.due)
    return not core.disturbed
