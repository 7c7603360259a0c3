# SPDX-License-Identifier: Apache-2.0
"""Users' classes on the leader: running their calls in workers, and upgrading the group for them."""

from pathlib import Path
from typing import Any

import pytest

from dthreading._system.nonces import marked
from dthreading.objects.bundling.bundler import pack
from dthreading.wire import messages as wire
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.versions import MACHINE_VERSION, OLDEST_SERVED
from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import MAKING, WorkerFailed
from replicas.machine import log_commands
from replicas.machine.log_commands import Forget
from replicas.migration.versions import CLASSES_SINCE
from replicas.objects.base import Refused
from replicas.objects.clock import HostClocks
from replicas.paxos.messages import Accepted
from replicas.replica.class_runner import CARRIED_BYTES_MAX, IDLE_MS
from replicas.replica.output import StartWorker, StopWorker
from replicas.replica.peer_messages import MemberQuery
from tests.replicas.classes.harness import module_of
from tests.replicas.replica.harness import TTL_MS, Group
from tests.replicas.replica.user_classes import TEXT, until_done

SEATS = """
from dthreading.objects import caller, left

class Box:
    def __init__(self): self.owner = None
    def take(self):
        if self.owner is None: self.owner = caller()
        return self.owner == caller()
    @left
    def gone(self, who):
        if self.owner == who: self.owner = None
"""
DATA = DataCodec({})


def test_group_upgrades_once_all_members_support_new_version() -> None:
    """A member that does not support it would exit."""
    group = Group(version=OLDEST_SERVED)
    group.held = {MemberQuery}
    group.leader()
    group.pass_ms(2_000)
    assert {replica.machine.limits.machine_version for replica in group.replicas.values()} == {OLDEST_SERVED}
    group.held = set()
    group.pass_ms(1_000)
    assert {replica.machine.limits.machine_version for replica in group.replicas.values()} == {MACHINE_VERSION}


def test_replicas_adopt_leader_state_before_leaving_version_2() -> None:
    """In version 2, a replica's state depends on the slot of its last snapshot."""
    group = Group(version=CLASSES_SINCE)
    for number, replica in group.replicas.items():
        replica.machine.registry.made = 10 * number
    group.pass_ms(3_000)
    assert len({replica.machine.dump() for replica in group.replicas.values()}) == 1
    assert group.replicas[1].machine.limits.machine_version == MACHINE_VERSION


class Boxes(Group):
    """A group with one object, a client at its leader, and workers that run only on request."""

    def __init__(self, folder: Path, text: str = TEXT, version: int = MACHINE_VERSION) -> None:
        super().__init__(version=version)
        self.set_up()
        self.workers: dict[tuple[int, int], Worker] = {}
        self._told = dict.fromkeys(self.replicas, 0)
        self.at = self.leader()
        program = pack(module_of(text, folder).Box).program
        assert until_done(self, self.at, "add", "test", 1, program.encode(), False)["done"]
        self.session = self.open(self.at, 1)
        self.made_of = program.name, DATA.dumps([[], {}])
        self.attach(self.at, 1, self.session, "Object", *self.made_of)

    def set_up(self) -> None:
        """Runs before the first election."""

    def clock_of(self, number: int) -> Clock:
        """The clock for a new worker of that replica."""
        return Clock(lambda: 0.0)

    def log_clock(self) -> None:
        """Logs the entries that precede a leader's first results, so that a test can count those alone."""
        self.replicas[self.at]._leader._record_class_clock()
        self.pass_ms(100)

    def call(self, call_slot: int, operation: str, method: str, *values: Any, connection: int = 1) -> None:
        arguments = method, DATA.dumps([*values])
        self.send(self.at, connection, wire.Call(self.session, call_slot, 1, 1, operation, arguments, False))

    def hand(self) -> list[tuple[int, int]]:
        """Delivers pending messages to the workers, and returns those that have work."""
        for number, outputs in self.outputs.items():
            for worker, message in [one for output in outputs[self._told[number] :] for one in output.to_workers]:
                if isinstance(message, StopWorker):
                    del self.workers[number, worker]
                elif isinstance(message, StartWorker):
                    self.workers[number, worker] = Worker(self.clock_of(number), lambda *_: None)
                else:
                    self.workers[number, worker].step(message)
            self._told[number] = len(outputs)
        return [which for which, worker in self.workers.items() if worker.due]

    def run(self) -> None:
        """Runs the workers until they are idle."""
        while busy := self.hand():
            self.replicas[busy[0][0]].on_worker_message(busy[0][1], self.workers[busy[0]].take())
            self.deliver_all()

    def answers(self, connection: int = 1) -> dict[int, Any]:
        """The replies' values by call slot."""
        replies = [reply for reply in self.replies(connection) if reply.status != wire.Status.PARKED]
        return {reply.call_slot: reply.value[0] if reply.status else DATA.loads(reply.value) for reply in replies}


@pytest.fixture
def boxes(tmp_path: Path) -> Boxes:
    return Boxes(tmp_path)


def test_batched_calls_take_one_entry_and_reads_none(boxes: Boxes) -> None:
    boxes.log_clock()
    machine = boxes.replicas[boxes.at].machine
    before = machine.applied
    for call_slot in range(5):
        boxes.call(call_slot, "call", "put", call_slot)
    assert machine.applied == before
    boxes.run()
    boxes.call(9, "look", "all")
    boxes.run()
    assert (boxes.answers()[9], machine.applied) == ([0, 1, 2, 3, 4], before + 1)


@pytest.mark.parametrize("is_deposed", [False, True])
def test_results_count_as_unapplied_while_the_leader_waits_for_their_entry(boxes: Boxes, is_deposed: bool) -> None:
    leader = boxes.replicas[boxes.at]
    boxes.call(0, "call", "put", bytes(10_000))
    assert leader.unapplied_result_bytes == 0
    boxes.held = {Accepted}
    boxes.run()
    assert leader.unapplied_result_bytes > 10_000
    if is_deposed:
        boxes.cut |= {(other, boxes.at) for other in boxes.replicas}
        boxes.pass_ms(3_000)
    else:
        boxes.held = set()
        boxes.deliver_all()
    assert leader.unapplied_result_bytes == 0


def test_read_waits_until_observed_writes_are_chosen(boxes: Boxes) -> None:
    """The worker runs ahead of the log, and its state may never be chosen."""
    boxes.call(0, "call", "put", "a")
    boxes.call(1, "look", "all")
    boxes.held = {Accepted}
    boxes.run()
    assert boxes.answers() == {}
    boxes.held = set()
    boxes.deliver_all()
    assert boxes.answers()[1] == ["a"]


def test_read_does_not_see_results_too_large_for_the_log(boxes: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    boxes.call(0, "call", "put", "a")
    boxes.run()
    monkeypatch.setattr("replicas.replica.class_runner.COMMAND_BYTES_MAX", 3000)
    boxes.call(1, "look", "all")
    boxes.call(2, "call", "put", "b" * 2000)
    boxes.call(3, "look", "all")
    boxes.run()
    assert [boxes.answers()[call_slot] for call_slot in (1, 2, 3)] == [["a"], "limit", ["a"]]


def test_call_withdrawn_in_worker_is_dropped_from_its_batch(boxes: Boxes) -> None:
    for call_slot in range(3):
        boxes.call(call_slot, "call", "put", call_slot)
    boxes.send(boxes.at, 1, wire.Withdraw(boxes.session, 1, 1, False))
    boxes.run()
    boxes.call(9, "look", "all")
    boxes.run()
    assert boxes.answers()[9] == [0, 2]


def test_call_that_kills_worker_fails_and_is_not_retried(boxes: Boxes) -> None:
    for call_slot in range(3):
        boxes.call(call_slot, "call", "put", call_slot)
    for call_slot in (0, 2):
        ((_, worker),) = boxes.hand()
        (run,) = boxes.replicas[boxes.at]._leader.class_runner._workers.by_id[worker].records
        boxes.replicas[boxes.at].on_worker_message(
            worker, WorkerFailed(run, (boxes.session, call_slot, 1), "limit", "is poison")
        )
        boxes.deliver_all()
    boxes.call(9, "look", "all")
    boxes.run()
    assert [boxes.answers()[call_slot] for call_slot in (0, 2, 9)] == ["limit", "limit", [1]]


def test_worker_start_failure_fails_callers(boxes: Boxes) -> None:
    boxes.call(0, "call", "put", 0)
    ((_, worker),) = boxes.hand()
    boxes.replicas[boxes.at].on_worker_message(worker, WorkerFailed(0, MAKING, "internal", "has no worker"))
    boxes.pass_ms(1_000)
    assert (boxes.answers(), boxes.hand()) == ({0: "internal"}, [])


def test_idle_worker_stops_and_next_call_starts_another(boxes: Boxes) -> None:
    start_ms = boxes.now_ms

    def workers_at(steady_ms: int) -> int:
        boxes.replicas[boxes.at]._context.clocks = lambda: HostClocks(1, (start_ms + steady_ms) * 1000, 2, 0)
        boxes.pass_ms(100)
        boxes.hand()
        return len(boxes.workers)

    for call_slot, steady_ms in enumerate((IDLE_MS, IDLE_MS * 3 // 2)):
        assert workers_at(steady_ms) == call_slot
        boxes.call(call_slot, "call", "put", call_slot)
        boxes.run()
    assert (workers_at(IDLE_MS * 2), workers_at(IDLE_MS * 5 // 2)) == (1, 0)
    boxes.call(9, "look", "all")
    boxes.run()
    assert boxes.answers()[9] == [0, 1]


def test_time_is_monotonic_under_leader_with_slow_clock(boxes: Boxes) -> None:
    boxes.replicas[boxes.at]._context.clocks = lambda: HostClocks(1, 5_000_000_000, 2, 0)
    boxes.call(0, "call", "put", 0)
    boxes.run()
    boxes.replicas[former := boxes.at].paxos.hand_over()
    boxes.pass_ms(1_000)
    boxes.at = boxes.leader()
    assert boxes.at != former
    boxes.send(boxes.at, 2, wire.Resume(boxes.session, b"nonce 1"))
    boxes.call(1, "call", "put", 1, connection=2)
    boxes.run()
    assert boxes.answers(2)[1] >= boxes.answers()[0] > 4_000


def test_session_in_grace_period_ends_before_worker_gets_call(tmp_path: Path) -> None:
    """Otherwise the worker would see the call before the session's end is in the log."""
    boxes = Boxes(tmp_path, SEATS)
    boxes.send(boxes.at, 7, wire.Open(marked(bytes(16), 5, 160), TTL_MS, "test", "a holder"))
    holder = next(said.session for said in boxes.received[7] if isinstance(said, wire.Opened))
    boxes.attach(boxes.at, 7, holder, "Object", *boxes.made_of)
    boxes.send(boxes.at, 7, wire.Attach(holder, 2, "test", "a lock", "Lock", (), 0, True))
    boxes.send(boxes.at, 7, wire.Call(holder, 0, 1, 2, "acquire", (True, 1), False))
    boxes.send(boxes.at, 7, wire.Call(holder, 1, 1, 1, "call", ("take", DATA.dumps([])), False))
    boxes.run()
    for beat in range(1, 5):
        boxes.pass_ms(TTL_MS // 2, step_ms=100)
        boxes.send(boxes.at, 1, wire.Keepalive(boxes.session, beat))
    assert holder in boxes.replicas[boxes.at].machine.sessions
    boxes.held = {Accepted}
    for call_slot in range(2):
        boxes.call(call_slot, "call", "take")
    boxes.held = set()
    boxes.deliver_all()
    boxes.run()
    assert boxes.answers() == {0: True, 1: True}


def test_leader_keeps_no_record_of_an_idle_object(boxes: Boxes) -> None:
    boxes.call(0, "call", "put", 0)
    boxes.run()
    leader = boxes.replicas[boxes.at]
    leader._context.clocks = lambda: HostClocks(1, 2 * IDLE_MS * 1000, 2, 0)
    boxes.pass_ms(100)
    assert not leader._leader.class_runner.has_objects


def test_large_call_is_logged_ahead_of_its_results(boxes: Boxes) -> None:
    """Together they might not fit into one entry."""
    machine = boxes.replicas[boxes.at].machine
    before = machine.applied
    boxes.call(0, "call", "put", bytes(CARRIED_BYTES_MAX))
    assert machine.applied == before + 1
    boxes.run()
    assert list(boxes.answers()) == [0]


def test_call_on_a_used_call_slot_takes_one_entry(boxes: Boxes) -> None:
    boxes.call(0, "call", "put", "a")
    boxes.run()
    machine = boxes.replicas[boxes.at].machine
    before = machine.applied
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 0, 2, 1, "call", ("put", DATA.dumps(["b"])), False))
    boxes.run()
    assert (boxes.replies(1)[-1].number, machine.applied) == (2, before + 1)


def test_late_call_of_an_ended_session_reaches_no_worker(boxes: Boxes) -> None:
    boxes.send(boxes.at, 1, wire.Close(boxes.session))
    boxes.replicas[boxes.at].submit_own(wire.Call(boxes.session, 0, 1, 1, "call", ("put", DATA.dumps(["a"])), False))
    boxes.deliver_all()
    assert boxes.hand() == []
    assert not boxes.replicas[boxes.at].clients.pending


def test_call_of_an_object_in_quarantine_reaches_no_worker(boxes: Boxes) -> None:
    boxes.call(0, "call", "put", "a")
    boxes.run()
    boxes.pass_ms(200)  # the followers apply it
    for replica in boxes.replicas.values():
        replica.machine.find("test", "x").fault = Refused("internal", "it broke")
    boxes.call(1, "call", "put", "b")
    assert (boxes.hand(), boxes.answers()[1]) == ([], "internal")


def test_read_that_is_repeated_while_it_runs_is_answered_on_the_new_connection(boxes: Boxes) -> None:
    boxes.call(0, "look", "all")
    boxes.send(boxes.at, 2, wire.Resume(boxes.session, b"nonce 1"))
    boxes.call(0, "look", "all", connection=2)
    boxes.run()
    assert boxes.answers(2) == {0: []}


def test_logged_call_is_refused_if_the_class_is_removed_before_it_runs(boxes: Boxes) -> None:
    boxes.call(0, "call", "put", bytes(CARRIED_BYTES_MAX))
    boxes.replicas[boxes.at].submit_own(Forget("test", boxes.made_of[0]))
    boxes.deliver_all()
    assert boxes.answers() == {0: "class_mismatch"}


def test_leader_runs_calls_at_once_after_its_election(boxes: Boxes) -> None:
    """No other command has to come first."""
    boxes.call(0, "call", "put", bytes(CARRIED_BYTES_MAX))
    boxes.pass_ms(200)
    boxes.replicas[boxes.at].paxos.hand_over()
    boxes.deliver_all()
    assert [number for number, _ in boxes.hand()] == [boxes.leader()] != [boxes.at]


@pytest.mark.parametrize("takes_effect", [True, False])
def test_results_of_another_leader_unload_the_object_if_they_take_effect(boxes: Boxes, takes_effect: bool) -> None:
    boxes.call(0, "call", "put", "a")
    boxes.run()
    leader = boxes.replicas[boxes.at]
    own = log_commands.codec.decode(leader.paxos.entries_after(leader.machine.applied - 1)[0].value)
    other = own._replace(name=(0, 9, 1), after=own.name if takes_effect else own.after, steps=(), change=b"")
    leader.submit_own(other)
    boxes.deliver_all()
    assert (leader.machine.find("test", "x").state == other.name) == takes_effect
    assert bool(leader._leader.class_runner._workers.loaded_records()) != takes_effect


def test_call_on_a_call_slot_that_still_waits_is_logged_before_it_runs(boxes: Boxes) -> None:
    """The earlier call has to be abandoned first."""
    boxes.send(boxes.at, 1, wire.Attach(boxes.session, 2, "test", "an event", "Event", (), 0, True))
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 0, 1, 2, "wait", (), False))
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 0, 2, 1, "call", ("put", DATA.dumps(["a"])), False))
    assert boxes.replicas[boxes.at].machine.sessions[boxes.session].call_slots[0].number == 2


def test_only_the_leader_starts_a_worker_after_an_election(boxes: Boxes) -> None:
    boxes.call(0, "call", "put", bytes(CARRIED_BYTES_MAX))
    boxes.replicas[boxes.at].paxos.hand_over()
    boxes.pass_ms(200)
    assert [number for number, _ in boxes.hand()] == [boxes.leader()]
