# SPDX-License-Identifier: Apache-2.0
"""The leader's work for users' objects that no call causes: timers, guards that read the clock, and slow calls."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dthreading.wire import messages as wire
from replicas.classes.worker_messages import AT, LEFT, MAKING, Tag, WorkerFailed
from replicas.machine.log_commands import Forget
from replicas.replica import class_runner
from replicas.replica.class_runner import RECHECK_MS
from replicas.replica.class_runner_records import IDLE_RINGS_MAX
from replicas.replica.core import PERIODIC_TASKS_MS
from tests.replicas.replica.test_class_runner import DATA, Boxes

TIMED = """
import time
from dthreading.objects import at, when

class Box:
    def __init__(self): self.due, self.rung = None, 0
    def ring_in(self, seconds): self.due = time.time() + seconds
    @at(lambda self: self.due)
    def _ring(self): self.due, self.rung = None, self.rung + 1
    @when(lambda self: self.rung)
    def wait(self): return self.rung
    @when(lambda self, until: time.time() >= until)
    def sleep(self, until): return "awake"
    def now(self): return time.time()
"""


@pytest.fixture
def boxes(tmp_path: Path) -> Boxes:
    return Boxes(tmp_path, TIMED)


def run_for(boxes: Boxes, span_ms: int) -> None:
    boxes.run()
    for _ in range(0, span_ms, 100):
        boxes.pass_ms(100, step_ms=100)
        boxes.run()


def loaded(boxes: Boxes) -> dict[str, tuple[int, int]]:
    """The worker and the run of each loaded object, by its name."""
    runs = boxes.replicas[boxes.at]._leader.class_runner._workers.loaded_records()
    return {run.obj.name: (run.worker.worker_id, run.load_id) for run in runs}


def test_guard_that_reads_the_clock_is_evaluated_again(boxes: Boxes) -> None:
    boxes.call(0, "call", "now")
    boxes.run()
    boxes.call(1, "call", "sleep", boxes.answers()[0] + 0.5)
    run_for(boxes, 400)
    assert 1 not in boxes.answers()
    run_for(boxes, RECHECK_MS)
    assert boxes.answers()[1] == "awake"


def test_leader_wakes_up_for_a_timer(boxes: Boxes) -> None:
    boxes.call(0, "call", "ring_in", 0.06)
    boxes.call(1, "call", "wait")
    boxes.run()
    replica = boxes.replicas[boxes.at]
    for _ in range(2):  # a heartbeat may be due first
        assert replica.wake_ms <= boxes.now_ms + 61
        boxes.pass_ms(replica.wake_ms - boxes.now_ms, step_ms=max(1, replica.wake_ms - boxes.now_ms))
        boxes.run()
        if 1 in boxes.answers():
            break
    assert boxes.answers()[1] == 1


def test_object_stays_loaded_while_a_caller_waits(boxes: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(class_runner, "IDLE_MS", 200)
    boxes.call(0, "call", "wait")
    boxes.run()
    before = loaded(boxes)
    run_for(boxes, 500)
    assert loaded(boxes) == before


def test_timer_that_ends_its_worker_is_retried_only_after_a_pause(
    boxes: Boxes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replicas.replica.class_runner_records.BACKOFF_MS", 1000)
    boxes.call(0, "call", "ring_in", 0.1)
    boxes.call(1, "call", "wait")
    boxes.run()
    boxes.pass_ms(200)
    worker, run = loaded(boxes)["x"]
    boxes.replicas[boxes.at].on_worker_message(worker, WorkerFailed(run, AT, "limit", "has run out of memory"))
    boxes.deliver_all()
    assert (
        boxes.replicas[boxes.at].machine.find("test", "x").last_error
        == "a method of Box with @at has run out of memory"
    )
    run_for(boxes, 800)
    assert 1 not in boxes.answers()
    run_for(boxes, 400)
    assert boxes.answers()[1] == 1


def with_two_objects(boxes: Boxes) -> tuple[int, int]:
    """Loads the objects x and y, with a caller at a guard of each. Returns the worker and the run of x."""
    boxes.send(boxes.at, 1, wire.Attach(boxes.session, 2, "test", "y", "Object", boxes.made_of, 0, True))
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 2, 1, 2, "call", ("wait", DATA.dumps([])), False))
    boxes.call(1, "call", "wait")
    boxes.run()
    return loaded(boxes)["x"]


@pytest.mark.parametrize(
    ("key", "workers_max", "title", "is_moved"),
    [
        ("call", 2, "Box.wait()", True),
        ("call", 1, "Box.wait()", False),
        (MAKING, 2, "Box()", False),
        ((*LEFT, 5), 2, "a method of Box with @left", True),
    ],
)
def test_slow_call_is_shown_and_gets_its_worker_to_itself(
    boxes: Boxes, monkeypatch: pytest.MonkeyPatch, key: Any, workers_max: int, title: str, is_moved: bool
) -> None:
    monkeypatch.setattr(class_runner, "WORKERS_MAX", workers_max)
    worker, run = with_two_objects(boxes)
    replica = boxes.replicas[boxes.at]
    for _ in range(2):
        replica.on_slow_worker(worker, run, (boxes.session, 1, 1) if key == "call" else key, 3000)
        assert [(obj.name, *rest) for obj, *rest in replica._leader.class_runner.slow()] == [("x", title, 3.0)]
        assert (loaded(boxes)["x"], loaded(boxes)["y"][0] != worker) == ((worker, run), is_moved)


def test_late_messages_of_a_worker_are_ignored(boxes: Boxes) -> None:
    worker, run = with_two_objects(boxes)
    replica, before = boxes.replicas[boxes.at], loaded(boxes)
    replica.on_slow_worker(worker, run + 99, AT, 3000)
    replica.on_slow_worker(worker + 99, run, AT, 3000)
    replica.on_worker_message(worker + 99, WorkerFailed(run, AT, "limit", "has run out of memory"))
    assert (loaded(boxes), list(replica._leader.class_runner.slow())) == (before, [])


def test_results_for_an_object_that_was_reset_meanwhile_are_dropped(boxes: Boxes) -> None:
    boxes.call(0, "call", "ring_in", 60)
    ((_, worker),) = boxes.hand()
    outdated = boxes.workers[boxes.at, worker].take()
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 1, "reset", (), False))
    replica = boxes.replicas[boxes.at]
    replica.on_worker_message(worker, outdated)
    assert replica.unapplied_result_bytes == 0


@pytest.mark.parametrize("is_applied", [False, True])
def test_repeated_call_runs_once(tmp_path: Path, is_applied: bool) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    if is_applied:
        boxes.run()
    boxes.send(boxes.at, 2, wire.Resume(boxes.session, b"nonce 1"))
    boxes.call(0, "call", "put", "a", connection=2)
    boxes.run()
    boxes.call(1, "look", "all", connection=2)
    boxes.run()
    assert boxes.answers(2)[1] == ["a"]


@pytest.mark.parametrize(
    ("operation", "arguments", "code"), [("call", ("now", "text"), "type"), ("follow", ("now", b"", b"short"), "value")]
)
def test_call_with_invalid_arguments_reaches_no_worker(
    boxes: Boxes, operation: str, arguments: tuple[Any, ...], code: str
) -> None:
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 0, 1, 1, operation, arguments, False))
    assert (boxes.hand(), boxes.answers()) == ([], {0: code})


def test_next_leader_runs_a_timer_without_a_call_and_gives_its_state_a_new_name(boxes: Boxes) -> None:
    """Equal names would let a late entry of one leader continue from a state of the other."""
    boxes.call(0, "call", "ring_in", 1.0)
    boxes.run()
    first = boxes.at
    before = boxes.replicas[first].machine.registry.find("test", "x").state
    boxes.replicas[first].hand_over()
    run_for(boxes, 1_500)
    machine = boxes.replicas[boxes.leader()].machine
    box = machine.registry.find("test", "x")
    assert (boxes.leader() != first, box.due_ms) == (True, None)
    assert box.state[:2] == machine.ballot_in_force != before[:2]


def test_objects_are_loaded_again_only_when_the_floor_of_fences_leaps(boxes: Boxes) -> None:
    """A loaded election would go on counting from its former fences."""
    boxes.call(0, "call", "wait")
    boxes.run()
    replica, before = boxes.replicas[boxes.at], loaded(boxes)
    replica._leader.class_runner.start_leading(replica.machine)
    assert loaded(boxes) == before
    replica.machine.limits = replace(replica.machine.limits, fence_floor=10**13)
    replica._leader.class_runner.start_leading(replica.machine)
    after = loaded(boxes)
    assert after.keys() == before.keys()
    assert after != before
    replica._leader.class_runner.start_leading(replica.machine)
    assert loaded(boxes) == after


def test_timer_of_an_object_without_its_class_does_not_keep_the_leader_awake(boxes: Boxes) -> None:
    boxes.call(0, "call", "ring_in", 0.2)
    boxes.run()
    replica = boxes.replicas[boxes.at]
    replica.submit_own(Forget("test", boxes.made_of[0]))
    run_for(boxes, 500)
    assert replica.wake_ms > boxes.now_ms
    assert all(run.due_ms is None for run in replica._leader.class_runner._records.values())


def test_next_leader_evaluates_a_guard_that_reads_the_clock(boxes: Boxes) -> None:
    boxes.call(0, "call", "now")
    boxes.run()
    boxes.call(1, "call", "sleep", boxes.answers()[0] + 0.5)
    boxes.run()
    boxes.replicas[boxes.at].paxos.hand_over()
    run_for(boxes, 2 * RECHECK_MS)
    assert boxes.answers()[1] == "awake"


@pytest.mark.parametrize("has_journal", [False, True])
def test_next_leader_loads_an_object_without_calls_only_to_replay_its_journal(boxes: Boxes, has_journal: bool) -> None:
    """Until then, it cannot know of the timers that the journal's calls have set."""
    boxes.pass_ms(200)  # the followers apply the attachment
    if has_journal:
        for replica in boxes.replicas.values():
            replica.machine.find("test", "x").journal.add(Tag.TIME, 0)
    boxes.replicas[boxes.at].paxos.hand_over()
    boxes.pass_ms(100)
    boxes.at = boxes.leader()
    assert list(loaded(boxes)) == ["x"] * has_journal


def test_timer_that_is_due_runs_before_the_next_call(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TIMED + "    def count(self): return self.rung\n")
    boxes.call(0, "call", "ring_in", 0.004)
    boxes.run()
    boxes.pass_ms(10, step_ms=10)  # too short for the periodic tasks
    boxes.call(1, "call", "count")
    boxes.run()
    assert boxes.answers()[1] == 1


def test_object_stays_loaded_while_its_call_runs(boxes: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(class_runner, "IDLE_MS", 200)
    boxes.call(0, "call", "now")
    before = loaded(boxes)
    boxes.pass_ms(500)
    assert loaded(boxes) == before


def test_objects_of_one_environment_share_a_worker(boxes: Boxes) -> None:
    worker, _ = with_two_objects(boxes)
    assert loaded(boxes)["y"][0] == worker


RAPID = """
import time
from dthreading.objects import at, when

class Box:
    def __init__(self): self.due, self.period, self.rung, self.tokens = None, None, 0, 0
    def start(self, period): self.due, self.period = time.time() + 0.001, period
    @at(lambda self: self.due)
    def _ring(self):
        self.rung += 1
        if self.period is not None: self.due = time.time() + self.period
    @when(lambda self, count: self.rung >= count)
    def wait(self, count): pass
    def give(self): self.tokens += 1
    @when(lambda self: self.tokens)
    def take(self): self.tokens -= 1
"""
NEVER_RUNG = 10**9


def follow_wake_ups(boxes: Boxes, span_ms: int) -> int:
    """Ticks only when the leader asks for it, as a shell does. Returns the number of entries that were added."""
    leader = boxes.replicas[boxes.at]
    applied, until_ms = leader.machine.applied, boxes.now_ms + span_ms
    boxes.run()
    while leader.wake_ms <= until_ms:
        pause_ms = leader.wake_ms - boxes.now_ms
        assert pause_ms > 0, "the leader spins"
        boxes.pass_ms(pause_ms, step_ms=pause_ms)
        boxes.run()
    if rest_ms := until_ms - boxes.now_ms:
        boxes.pass_ms(rest_ms, step_ms=rest_ms)
    return leader.machine.applied - applied


def test_rapid_timer_rings_on_time_for_any_number_of_waiting_callers(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, RAPID)
    boxes.call(0, "call", "start", 0.0025)  # rounded up to 3 ms
    for caller in range(1, 2 * IDLE_RINGS_MAX):
        boxes.call(caller, "call", "wait", 2 * caller)
        follow_wake_ups(boxes, 6)
        assert caller in boxes.answers()


def test_rapid_timer_waits_for_the_periodic_tasks_while_no_caller_waits(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, RAPID)
    boxes.log_clock()
    boxes.call(0, "call", "start", 0.002)
    assert follow_wake_ups(boxes, 1000) == pytest.approx(1000 / PERIODIC_TASKS_MS, abs=3)


@pytest.mark.parametrize("period_s", [None, -1.0, 0.0, 0.002])
def test_timer_that_ends_no_wait_does_not_flood_the_log(tmp_path: Path, period_s: float | None) -> None:
    boxes = Boxes(tmp_path, RAPID)
    boxes.call(1, "call", "wait", NEVER_RUNG)
    boxes.call(0, "call", "start", period_s)
    assert follow_wake_ups(boxes, 1000) <= IDLE_RINGS_MAX + 1000 / PERIODIC_TASKS_MS + 3
    assert follow_wake_ups(boxes, 1000) == pytest.approx(1000 / PERIODIC_TASKS_MS, abs=3)


def test_rapid_timer_does_not_flood_the_log_beside_a_caller_who_polls(tmp_path: Path) -> None:
    """The timer also rings between two waits, which must not renew its allowance."""
    boxes = Boxes(tmp_path, RAPID)
    boxes.call(0, "call", "start", 0.002)
    polls, wait_ms, pause_ms = 10, 60, 40
    entries = 0
    for caller in range(1, polls + 1):
        boxes.call(caller, "call", "wait", NEVER_RUNG)
        entries += follow_wake_ups(boxes, wait_ms)
        boxes.send(boxes.at, 1, wire.Withdraw(boxes.session, caller, 1, False))
        entries += follow_wake_ups(boxes, pause_ms)
    entries_per_poll = 4  # the call and its withdrawal, each with the worker's results
    assert entries <= IDLE_RINGS_MAX + polls * ((wait_ms + pause_ms) / PERIODIC_TASKS_MS + entries_per_poll)


def test_timer_that_stays_due_gets_no_credit_for_waits_that_calls_end(tmp_path: Path) -> None:
    """It rings before each call, and so in the same batch."""
    boxes = Boxes(tmp_path, RAPID)
    boxes.call(1, "call", "wait", NEVER_RUNG)
    boxes.call(0, "call", "start", None)
    boxes.call(2, "call", "take")
    follow_wake_ups(boxes, 110)
    boxes.call(3, "call", "give")
    assert follow_wake_ups(boxes, 200) <= 200 / PERIODIC_TASKS_MS + 3
    assert 2 in boxes.answers()


def test_timer_rings_on_time_again_once_it_has_ended_a_wait(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, RAPID)
    boxes.call(0, "call", "start", 0.0025)
    boxes.call(1, "call", "wait", IDLE_RINGS_MAX + 2)
    boxes.call(2, "call", "wait", IDLE_RINGS_MAX + 40)
    follow_wake_ups(boxes, 3 * (IDLE_RINGS_MAX + 40) + 2 * PERIODIC_TASKS_MS)
    assert 2 in boxes.answers()
