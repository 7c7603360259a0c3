# SPDX-License-Identifier: Apache-2.0
"""Checks that an item which a client has taken from a queue and used is not redelivered, however the client ends.

The group learns of the delivery from the client's next call, or from a separate message sent before the item is
used. So when a session ends, no item used a moment ago or earlier is requeued, provided that the path from the
client through its replica to the leader was healthy then and has been since.
"""

from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.messages import Close
from replicas.machine.log_commands import Died, Expire
from replicas.replica.clients.held_commands import ACKNOWLEDGEMENT_HOLD_MS as HOLD_MS
from tests.faults.sim.checkers.invariants.latency import GRACE_US, REPAIR_US

if TYPE_CHECKING:
    from dthreading._client.session.calls import PendingCall
    from tests.faults.sim.checkers.instrumented import MonitoredClient
    from tests.faults.sim.checkers.log_monitor import LogMonitor

__all__ = ["RedeliveryChecker"]

KNOWN_US: Final = 2 * HOLD_MS * 1000 + GRACE_US
"""The time from the use of an item until the log has recorded it."""


class RedeliveryChecker:
    """The most recently used answer of each call slot."""

    def __init__(self, watch: LogMonitor) -> None:
        self._watch = watch
        self._used: dict[int, dict[int, tuple[int, int, MonitoredClient, int]]] = {}
        """For each session and call slot: the call's number, when it was used, its client, and that client's replica.
        """

    def used(self, client: MonitoredClient, call: PendingCall) -> None:
        """Record that a thread has received an item."""
        session, call_slot = call.session, call.call_slot
        if session is client.session and client.session.ready and call_slot is not None:
            now_us, replica = self._watch.kernel.now_us, client.line.replica
            self._used.setdefault(session.id, {})[call_slot.index] = (call.number, now_us, client, replica)

    def applies(self, command: Any) -> None:
        """Check the log's next entry, before it is applied."""
        if type(command) not in {Close, Expire, Died}:
            return
        used, session = self._used.get(command.session, {}), self._watch.reference.sessions.get(command.session)
        if session is None or (type(command) is not Close and command.epoch != session.epoch):
            return
        for index, (number, used_us, client, replica) in used.items():
            call_slot = session.call_slots.get(index)
            if call_slot is None or call_slot.number != number or call_slot.handed_by is None:
                continue
            if self._was_well(client, replica, used_us):
                name = (command.session, index, number)
                raise AssertionError(
                    f"{client.name} used the answer to {name} at {used_us / 1e6:.3f}, and it goes back to"
                    f" {call_slot.handed_by.key}"
                )
        self._watch.kernel.seen["items that were used did not come back"] += len(used)

    def _was_well(self, client: MonitoredClient, replica: int, used_us: int) -> bool:
        well_us = self._watch.promptness.well_since_us(client, replica, 0)
        late_us = self._watch.promptness.straggling_us()
        return well_us is not None and well_us + REPAIR_US <= used_us < self._watch.kernel.now_us - KNOWN_US - late_us
