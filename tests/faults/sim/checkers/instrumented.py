# SPDX-License-Identifier: Apache-2.0
"""A simulated replica and a simulated client that report their events to the log monitor, and add nothing else."""

from typing import TYPE_CHECKING, Any

from dthreading._client.session.calls import READ, NextStep
from dthreading.wire.messages import Alive, Status
from replicas.paxos.messages import Accept, Accepted, Prepare, Promise
from replicas.replica.core import Replica
from replicas.replica.output import BeginSnapshot
from tests.faults.sim.checkers.invariants.leases import LeaseChecker
from tests.faults.sim.checkers.invariants.message_order import SentMessages
from tests.faults.sim.checkers.invariants.rounds import RoundChecker
from tests.faults.sim.checkers.invariants.tables import TableChecker
from tests.faults.sim.clients.client import SimulatedClient
from tests.faults.sim.consensus.invariants import consensus_is_sound, nothing_above_is_lost, snapshot_is_sound
from tests.faults.sim.group.replica import GroupProgram, ToReplica

if TYPE_CHECKING:
    from dthreading._client.session.calls import PendingCall
    from replicas.machine.core import Machine
    from tests.faults.sim.checkers.log_monitor import LogMonitor


_SAY_A_BALLOT = frozenset({Promise, Accepted, Prepare, Accept})


class MonitoredProgram(GroupProgram):
    """A replica whose state machines report every entry that they apply."""

    def __init__(self, watch: LogMonitor, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._watch = watch
        self._tables: TableChecker | None = None
        self._rounds: RoundChecker | None = None
        self._streams: set[int] = set()
        """The streams that it has started, across restarts."""

    def boot(self, now_ms: int) -> Any:
        core = super().boot(now_ms)
        if isinstance(core, Replica):
            self.watch_over(core)
        return core

    def watch_over(self, core: Replica) -> None:
        """Start monitoring a replica that has recovered from storage."""
        assert self._storage is not None
        self._watch.kept[self.replica].found(self._storage.recovered.durable, damaged=self.damaged)
        self._watch.machine(self.replica, core.machine)
        self._tables = TableChecker(core)
        self._rounds = RoundChecker(core, self._watch.told.answered.__contains__, self._streams)
        install = core.snapshot_installed

        def installed(slot: int, configuration: Any, chain: int, promised: Any, machine: Machine) -> None:
            self._watch.kept[self.replica].said(promised)
            self._watch.machine(self.replica, machine)
            before = core.machine.applied
            with nothing_above_is_lost(core.paxos, slot):
                install(slot, configuration, chain, promised, machine)
            assert core.machine.applied >= before, f"replica {self.replica} goes back from {before} to {slot}"

        core.snapshot_installed = installed  # type: ignore[method-assign]

    def write(self, records: list[Any]) -> None:
        self._watch.kept[self.replica].wrote(records)
        super().write(records)

    def sync(self, batches: int) -> None:
        now = self._pending[:batches]
        super().sync(batches)
        for records in now:
            self._watch.kept[self.replica].synced(records)

    def _snapshot(self, core: Any, work: Any) -> None:
        if type(work) is BeginSnapshot and work.slot == core.machine.applied:
            self._watch.begins_snapshot(core.machine)
            snapshot_is_sound(core.paxos, work.slot, work.promised)
        super()._snapshot(core, work)

    def _do_snapshot_work(self, core: Any, work: Any, digest: bytes) -> None:
        super()._do_snapshot_work(core, work, digest)
        if self._storage is not None and self._storage.snapshot is not None and not self.damaged:
            self._watch.kept[self.replica].covers(self._storage.snapshot.slot)

    def handle(self, output: Any) -> None:
        to_clients, send_now, links = output.to_clients, [*output.send_now], output.links
        super().handle(output)
        core = self.core
        if isinstance(core, Replica):
            assert self._tables is not None
            assert self._rounds is not None
            kept = self._watch.kept[self.replica]
            consensus_is_sound(core.paxos, kept.synced_entries, kept.promised)
            self._tables.are_sound(to_clients, self._connections, links)
            self._rounds.says(to_clients, send_now)

    def sent(self, message: Any) -> None:
        super().sent(message)
        if self._rounds is not None:
            self._rounds.sent(message)
        if type(message) in _SAY_A_BALLOT:
            self._watch.kept[self.replica].said(message.ballot)


class MonitoredClient(SimulatedClient):
    """A client that reports the start and the end of each call."""

    def __init__(self, watch: LogMonitor, *arguments: Any, **named: Any) -> None:
        self._watch = watch
        self._since: dict[int, tuple[int, int, list[PendingCall]]] = {}
        """For each running thread: the highest slot seen when its call began, that time, and the earlier early answers.
        """
        self._unconfirmed: list[tuple[Any, PendingCall, int, list[PendingCall]]] = []
        """Calls that were answered early, to be checked again when the log answers."""
        self._numbers: dict[Any, int] = {}
        """The number of each thread in the black-box history."""
        super().__init__(*arguments, **named)
        self.words = SentMessages(self)
        self._overhear()
        watch.clients.append(self)

    def _overhear(self) -> None:
        """Intercept all traffic on the connection, in both directions."""
        watch, words, line, kernel, lease = self._watch, self.words, self.line, self._kernel, LeaseChecker()
        say, obey, dialer, drop = line._say, line._obey, line.dialer, line.dialer.drop

        def says(message: Any, replica: int) -> None:
            if type(message) is ToReplica:
                watch.streams.says(words, message.connection, message.body, kernel.now_us)
                lease.says(message.connection, message.body, self.now())
            say(message, replica)

        def hears(message: Any, session: Any, now: float) -> None:
            if type(message) is Alive and message.session == session.id:
                watch.streams.acknowledged(words, message.beat, watch.told.answered)
            obey(message, session, now)
            lease.heard(message, session)

        def drops(session: Any, now: float, why: str, *, failed: bool = True) -> None:
            if failed and dialer._dialing and now >= dialer._timer.give_up_at and session is self.session:
                watch.promptness.gave_up(self)
            drop(session, now, why, failed=failed)

        line._say, line._obey, dialer.drop = says, hears, drops  # type: ignore[method-assign]

    def leave(self, *, closing: bool) -> None:
        if not self.session.over and self.session.ready and not self._paused:
            self._watch.promptness.said_goodbye(self)
        super().leave(closing=closing)

    def _begin(self, running: Any) -> None:
        since = self._watch.told.asks(self, running.ask)
        self._since[id(running)] = since, self._kernel.now_us, self._watch.early.ahead()
        super()._begin(running)
        self._watch.streams.asks(running.call)
        thread = str(self._numbers.setdefault(running, len(self._numbers)))
        self._watch.black_box.asks(self, thread, running.ask, running.call)

    def _uses(self, call: PendingCall) -> None:
        if call.policy.consumes_item and call.status == Status.OK:
            self._watch.arrivals.used(self, call)
        super()._uses(call)

    def _settled(self, running: Any, call: PendingCall) -> None:
        since, began_us, ahead = self._since[id(running)]
        if call.unconfirmed is not None:
            self._watch.early.heard(call)
            self._unconfirmed.append((running.ask, call, since, ahead))
        else:
            if self._check_result(running.ask, call, since, ahead):
                self._watch.promptness.decided(began_us)
            elif call.policy is READ and not call.lost:
                self._watch.streams.read_answered(self.words, running.ask, call)
            self._watch.black_box.hears(running.ask, call)
        super()._settled(running, call)

    def _check_result(self, ask: Any, call: PendingCall, since: int, ahead: list[PendingCall]) -> bool:
        if not call.lost and call.call_slot is not None:
            since = max(since, self._watch.early.behind(call, ahead))
        return self._watch.told.hears(self, ask, call, since)

    def _tell_news(self) -> None:
        unconfirmed, self._unconfirmed = self._unconfirmed, []
        for ask, call, since, ahead in unconfirmed:
            copy = call.unconfirmed
            assert copy is not None
            if copy.completed:
                self._watch.early.confirmed(copy)
                self._check_result(ask, copy, since, ahead)
                self._watch.black_box.hears(ask, call, copy)
            else:
                self._unconfirmed.append((ask, call, since, ahead))
        super()._tell_news()

    def _on_lost_call(self, running: Any, call: PendingCall, fate: NextStep) -> None:
        if fate is not NextStep.LOST and running.released is None:
            self._watch.told.takes_for_undone(call)

    def _give_up(self, running: Any, call: PendingCall) -> Any:
        self._watch.told.abandons(self, running.ask, call)
        self._watch.black_box.abandons(running.ask, call)
        return super()._give_up(running, call)
