# SPDX-License-Identifier: Apache-2.0
"""What a leader does for an object that has left its worker: after a failure, a reset or a change of its class."""

from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.classes.call_formats import FOLLOW, digest_of
from dthreading.wire.classes.program import ClassOptions, Program
from replicas.classes.worker_messages import AT, LEFT, MAKING, Key, Stored, Tag, WorkerFailed
from replicas.machine.log_commands import Define, Forget
from replicas.objects.base import Refused
from replicas.objects.user_object import UserObject
from replicas.paxos.messages import Accepted
from replicas.replica.class_runner import CARRIED_BYTES_MAX
from replicas.replica.output import StartWorker, StopWorker
from tests.replicas.replica.test_class_runner import DATA, SEATS, Boxes
from tests.replicas.replica.test_executor_timers import TIMED, loaded, run_for
from tests.replicas.replica.user_classes import TEXT


def box_of(boxes: Boxes) -> UserObject:
    return boxes.replicas[boxes.at].machine.find("test", "x")


def kill_worker(boxes: Boxes, key: Key) -> None:
    """Ends the worker of the object "x" while it runs `key`."""
    worker, run = loaded(boxes)["x"]
    boxes.replicas[boxes.at].on_worker_message(worker, WorkerFailed(run, key, "limit", "has run out of memory"))
    boxes.deliver_all()


def kill_idle_worker(boxes: Boxes) -> None:
    """Ends the worker of the object "x" through no fault of any call."""
    worker, _ = loaded(boxes)["x"]
    boxes.replicas[boxes.at].on_worker_message(worker, WorkerFailed(0, MAKING, "", "was killed"))
    boxes.deliver_all()


def sent(boxes: Boxes, tag: Tag) -> list[tuple[int, tuple[object, ...]]]:
    """The run and the fields of each such message that the leader has sent to a worker."""
    requests = [request for output in boxes.outputs[boxes.at] for _, request in output.to_workers]
    messages = [request for request in requests if not isinstance(request, StartWorker | StopWorker)]
    return [(run, fields) for kind, run, _, fields in messages if kind == tag]


def add_version(boxes: Boxes, version: int, *, serves: tuple[int, ...] = ()) -> None:
    """Adds the same code as another version."""
    program = Program.decode(box_of(boxes).require_definition().data)._replace(options=ClassOptions(serves=serves))
    boxes.replicas[boxes.at].submit_own(Define("test", version, program.encode(), replaces=True))
    boxes.deliver_all()


def seat_another(boxes: Boxes) -> int:
    """Opens a session on connection 2, which takes the seat."""
    holder = boxes.open(boxes.at, 2)
    boxes.attach(boxes.at, 2, holder, "Object", *boxes.made_of)
    boxes.send(boxes.at, 2, wire.Call(holder, 0, 1, 1, "call", ("take", DATA.dumps([])), False))
    boxes.run()
    return holder


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_left_method_runs_without_a_call_if_its_object_is_not_loaded(tmp_path: Path, has_new_leader: bool) -> None:
    boxes = Boxes(tmp_path, SEATS)
    holder = seat_another(boxes)
    boxes.send(boxes.at, 2, wire.Close(holder))
    assert list(box_of(boxes).missed) == [holder]
    if has_new_leader:
        boxes.replicas[boxes.at].paxos.hand_over()
        boxes.pass_ms(100)
    else:
        kill_idle_worker(boxes)
    run_for(boxes, 200)
    assert not box_of(boxes).missed
    boxes.call(0, "call", "take")
    run_for(boxes, 100)
    assert boxes.answers() == {0: True}


def test_left_method_that_ends_its_worker_is_not_run_again(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, SEATS)
    holder = seat_another(boxes)
    boxes.send(boxes.at, 2, wire.Close(holder))
    kill_worker(boxes, (*LEFT, holder))
    assert box_of(boxes).last_error == "a method of Box with @left has run out of memory"
    boxes.call(0, "call", "take")
    boxes.run()
    assert boxes.answers() == {0: False}


def test_object_that_ends_its_worker_while_loading_is_loaded_for_its_own_work_only_after_a_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the leader would start one worker after another."""
    monkeypatch.setattr("replicas.replica.class_runner_records.BACKOFF_MS", 300)
    boxes = Boxes(tmp_path, SEATS)
    boxes.send(boxes.at, 2, wire.Close(seat_another(boxes)))
    kill_worker(boxes, MAKING)
    run_for(boxes, 200)
    assert (loaded(boxes), box_of(boxes).last_error) == ({}, "Box() has run out of memory")
    run_for(boxes, 200)
    assert not box_of(boxes).missed


def test_new_version_ends_the_pause_of_a_timer_that_has_ended_its_worker(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "ring_in", 0.05)
    run_for(boxes, 0)
    boxes.pass_ms(100)
    kill_worker(boxes, AT)
    add_version(boxes, 2)
    boxes.run()
    assert box_of(boxes).due_ms is None


def test_timer_outlasts_a_version_that_cannot_load_its_object(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "ring_in", 60)
    boxes.run()
    due_ms = box_of(boxes).due_ms
    boxes.call(1, "call", "now")
    ((_, worker),) = boxes.hand()
    failed = boxes.workers[boxes.at, worker].take()._replace(change=b"", due_ms=None, has_failed_to_load=True)
    boxes.replicas[boxes.at].on_worker_message(worker, failed)
    boxes.deliver_all()
    assert 1 in boxes.answers()
    assert box_of(boxes).due_ms == due_ms is not None


class Upgraded(Boxes):
    """An object with a state of version 1, and a call for it in the worker of version 2, which serves version 1."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.call(0, "call", "put", "a")
        self.run()
        add_version(self, 2, serves=(1,))
        self.call(1, "look", "all")


def test_served_version_takes_the_calls_if_the_upgrade_ends_its_worker(tmp_path: Path) -> None:
    boxes = Upgraded(tmp_path)
    kill_worker(boxes, MAKING)
    assert "its upgrade has run out of memory" in box_of(boxes).last_error, "before the next worker reports"
    boxes.run()
    assert boxes.answers()[1] == ["a"]
    assert "its upgrade has run out of memory" in box_of(boxes).last_error
    assert box_of(boxes).written_by[0] == 1


def test_next_version_is_tried_after_an_upgrade_has_ended_its_worker(tmp_path: Path) -> None:
    boxes = Upgraded(tmp_path)
    kill_worker(boxes, MAKING)
    add_version(boxes, 3, serves=(1, 2))
    boxes.run()
    assert (boxes.answers()[1], box_of(boxes).written_by[0]) == (["a"], 3)


@pytest.mark.parametrize("cause", ["the served version too", "the call", "no worker starts"])
def test_call_fails_if_the_end_of_a_worker_is_not_due_to_the_upgrade(tmp_path: Path, cause: str) -> None:
    boxes = Upgraded(tmp_path)
    if cause == "the call":
        kill_worker(boxes, (boxes.session, 1, 1))
    elif cause == "no worker starts":
        worker, _ = loaded(boxes)["x"]
        boxes.replicas[boxes.at].on_worker_message(worker, WorkerFailed(0, MAKING, "limit", "has no worker"))
        boxes.deliver_all()
    else:
        kill_worker(boxes, MAKING)
        kill_worker(boxes, MAKING)
    error = boxes.replies(1)[-1]
    assert (error.call_slot, error.value[0]) == (1, "limit")
    assert error.value[1].startswith("Box.all() " if cause == "the call" else "Box() ")


def test_call_that_has_ended_a_worker_and_is_withdrawn_holds_up_no_other(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "wait")
    boxes.run()
    boxes.held = {Accepted}
    boxes.send(boxes.at, 1, wire.Withdraw(boxes.session, 0, 1, False))
    kill_worker(boxes, (boxes.session, 0, 1))
    boxes.held = set()
    boxes.call(1, "call", "ring_in", 60)
    boxes.run()
    assert [(reply.call_slot, reply.status) for reply in boxes.replies(1)][-1] == (1, wire.Status.OK)


def test_worker_is_told_to_forget_an_object_that_was_reset(tmp_path: Path) -> None:
    """It would keep the state in memory, and go on running its calls."""
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.run()
    _, run = loaded(boxes)["x"]
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 1, "reset", (), False))
    assert sent(boxes, Tag.DROP) == [(run, ())]


@mock.patch.object(UserObject, "is_election", new=True)
def test_election_is_loaded_with_a_floor_of_fences_once_it_has_lost_its_state(tmp_path: Path) -> None:
    """An election would otherwise give out its former fences again."""
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.run()
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 1, "reset", (), False))
    boxes.call(2, "call", "put", "b")
    first, second = (Stored(*fields).fence_floor for _, fields in sent(boxes, Tag.LOAD))
    assert first == 0 < second


def test_call_of_a_method_on_a_lock_is_refused(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.send(boxes.at, 1, wire.Attach(boxes.session, 2, "test", "a lock", "Lock", (), 0, True))
    for call_slot, handle in enumerate((2, 9)):
        boxes.send(boxes.at, 1, wire.Call(boxes.session, call_slot, 1, handle, "call", ("all", DATA.dumps([])), False))
    assert [reply.status for reply in boxes.replies(1)] == [wire.Status.ERROR] * 2
    assert boxes.hand() == []


def test_calls_fail_if_loading_ends_the_worker_and_no_version_is_served(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    kill_worker(boxes, MAKING)
    assert (boxes.answers(), loaded(boxes)) == ({0: "limit"}, {})


def test_state_that_an_upgrade_has_changed_is_logged_although_the_call_only_reads(tmp_path: Path) -> None:
    boxes = Upgraded(tmp_path)
    boxes.run()
    assert (boxes.answers()[1], box_of(boxes).written_by[0]) == (["a"], 2)


def test_reserved_worker_stops_with_its_object(tmp_path: Path) -> None:
    """It takes no other object, so nothing else would ever stop it."""
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.replicas[boxes.at].on_slow_worker(*loaded(boxes)["x"], (boxes.session, 0, 1), 3000)
    boxes.run()
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 1, "reset", (), False))
    boxes.hand()
    assert not boxes.workers


@pytest.mark.parametrize("is_logged", [False, True])
def test_call_that_is_withdrawn_at_its_guard_never_runs(tmp_path: Path, is_logged: bool) -> None:
    boxes = Boxes(tmp_path, TIMED + "    @when(lambda self: self.due)\n    def cancel(self): self.due = None\n")
    boxes.call(0, "call", "cancel")
    if is_logged:
        boxes.run()
    before = loaded(boxes)
    boxes.send(boxes.at, 1, wire.Withdraw(boxes.session, 0, 1, False))
    boxes.run()
    boxes.call(1, "call", "ring_in", 60)
    boxes.run()
    assert box_of(boxes).due_ms is not None
    assert loaded(boxes) == before, "the worker has not run it either, which would have cost it its state"


def test_timer_runs_in_the_next_worker_if_its_own_ends_for_another_reason(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "ring_in", 0.05)
    boxes.run()
    boxes.pass_ms(100)
    kill_idle_worker(boxes)
    run_for(boxes, 100)
    assert box_of(boxes).due_ms is None


def test_change_in_several_entries_is_there_after_a_reload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.replica.class_runner.PART_BYTES", 100)
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a" * 250)
    boxes.run()
    add_version(boxes, 2, serves=(1,))
    boxes.call(1, "look", "all")
    boxes.run()
    assert boxes.answers()[1] == ["a" * 250]


def test_slow_call_is_no_longer_shown_once_it_has_ended(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    leader = boxes.replicas[boxes.at]
    leader.on_slow_worker(*loaded(boxes)["x"], (boxes.session, 0, 1), 3000)
    boxes.run()
    assert not list(leader._leader.class_runner.slow())


def test_call_and_new_follower_are_refused_once_their_class_is_removed(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.replicas[boxes.at].submit_own(Forget("test", boxes.made_of[0]))
    boxes.deliver_all()
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 1, FOLLOW, ("all", DATA.dumps([]), digest_of(b"")), False))
    assert boxes.answers() == {0: "class_mismatch", 1: "class_mismatch"}


def test_copy_of_an_applied_call_reaches_no_worker(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.run()
    boxes.call(0, "call", "put", "a")
    assert (boxes.hand(), len(boxes.replies(1))) == ([], 2)


def test_object_is_not_loaded_again_before_its_entries_are_applied(tmp_path: Path) -> None:
    """The next worker would run the call a second time, on the state without it."""
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.held = {Accepted}
    boxes.run()
    kill_idle_worker(boxes)
    assert loaded(boxes) == {}


def test_failed_upgrade_is_logged_once_although_no_call_has_failed(tmp_path: Path) -> None:
    """Only a logged failure lets an operator go back to the former version."""
    boxes = Upgraded(tmp_path)
    ((_, worker),) = boxes.hand()
    failed = boxes.workers[boxes.at, worker].take()._replace(change=b"", seen=(), last_error="its upgrade has raised")
    leader = boxes.replicas[boxes.at]
    before = leader.machine.applied
    for _ in range(2):
        leader.on_worker_message(worker, failed)
        boxes.deliver_all()
    assert (box_of(boxes).last_error, leader.machine.applied) == ("its upgrade has raised", before + 1)


def test_worker_is_told_once_that_a_timer_is_due(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "ring_in", 0.01)
    boxes.run()
    boxes.pass_ms(100)
    assert [fields for _, fields in sent(boxes, Tag.RING)] == [(True,)]


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_request_to_upgrade_an_object_does_not_load_it_twice(tmp_path: Path, is_in_flight: bool) -> None:
    """An operator repeats the request until it is done."""
    boxes = Boxes(tmp_path)
    leader = boxes.replicas[boxes.at]
    boxes.call(0, "call", "put", "a")
    if is_in_flight:
        boxes.held = {Accepted}
        boxes.run()
        kill_idle_worker(boxes)
    leader._leader.load_object(box_of(boxes))
    boxes.deliver_all()
    assert len(sent(boxes, Tag.LOAD)) == 1


def test_object_that_has_left_its_worker_is_not_checked_for_being_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replicas.replica.class_runner.IDLE_MS", 100)
    boxes = Boxes(tmp_path)
    boxes.send(boxes.at, 1, wire.Attach(boxes.session, 2, "test", "y", "Object", boxes.made_of, 0, True))
    boxes.call(0, "call", "put", "a")
    boxes.run()
    kill_idle_worker(boxes)
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 2, "look", ("all", DATA.dumps([])), False))
    boxes.pass_ms(200)
    assert list(loaded(boxes)) == ["y"]


def test_change_that_exactly_fills_its_entry_is_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    ((_, worker),) = boxes.hand()
    done = boxes.workers[boxes.at, worker].take()
    monkeypatch.setattr("replicas.replica.class_runner.PART_BYTES", len(done.change))
    boxes.replicas[boxes.at].on_worker_message(worker, done)
    boxes.deliver_all()
    assert list(boxes.answers()) == [0]


def test_request_to_upgrade_an_object_loads_it(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.replicas[boxes.at]._leader.load_object(box_of(boxes))
    assert list(loaded(boxes)) == ["x"]


@mock.patch.object(UserObject, "is_election", new=True)
def test_election_is_loaded_with_a_floor_of_fences_if_the_group_has_one(tmp_path: Path) -> None:
    """The group was restored from a backup, and its elections may have given out later fences."""
    boxes = Boxes(tmp_path)
    machine = boxes.replicas[boxes.at].machine
    machine.limits = replace(machine.limits, fence_floor=10**13)
    boxes.call(0, "call", "put", "a")
    ((_, fields),) = sent(boxes, Tag.LOAD)
    assert Stored(*fields).fence_floor > 0


def test_call_that_is_logged_while_it_is_in_a_worker_is_sent_to_the_next_only_once(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    leader = boxes.replicas[boxes.at]
    boxes.call(0, "call", "put", "a")
    leader._leader.queued.extend(leader.clients.pending)  # a copy that an earlier leader has proposed
    boxes.deliver_all()
    kill_idle_worker(boxes)
    assert (len(sent(boxes, Tag.LOAD)), len(sent(boxes, Tag.CALL))) == (2, 1)


def test_call_that_has_ended_a_worker_is_not_run_again_if_its_refusal_is_rejected(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", bytes(CARRIED_BYTES_MAX))
    boxes.held = {Accepted}
    add_version(boxes, 2)
    kill_worker(boxes, (boxes.session, 0, 1))
    boxes.held = set()
    boxes.deliver_all()
    boxes.run()
    assert boxes.answers()[0] == "limit"


@pytest.mark.parametrize("has_former_writer", [False, True])
def test_read_is_not_logged_unless_it_has_shown_an_upgrade_to_fail(tmp_path: Path, has_former_writer: bool) -> None:
    boxes = Upgraded(tmp_path)
    if not has_former_writer:
        boxes.run()
        boxes.call(2, "look", "all")
    ((_, worker),) = boxes.hand()
    done = (
        boxes.workers[boxes.at, worker].take()._replace(change=b"", last_error="" if has_former_writer else "an error")
    )
    boxes.replicas[boxes.at].on_worker_message(worker, done)
    assert boxes.replicas[boxes.at].unapplied_result_bytes == 0


def test_worker_is_told_once_to_evaluate_its_guards_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.replica.class_runner.RECHECK_MS", 20)
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "sleep", 10**10)
    boxes.run()
    boxes.pass_ms(100)
    assert [fields for _, fields in sent(boxes, Tag.RING)] == [(False,)]


def test_object_in_quarantine_is_not_loaded_again_for_its_pending_call(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", "a")
    boxes.pass_ms(200)  # the followers apply the attachment
    for replica in boxes.replicas.values():
        replica.machine.find("test", "x").fault = Refused("internal", "it broke")
    kill_idle_worker(boxes)
    assert (loaded(boxes), boxes.answers()) == ({}, {0: "internal"})


def burst(boxes: Boxes, calls: int, size: int) -> None:
    for call_slot in range(calls):
        boxes.call(call_slot, "call", "put", bytes(size))


def test_calls_too_large_for_one_entry_are_all_refused_when_loading_ends_the_worker(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    burst(boxes, 300, 60_000)
    kill_worker(boxes, MAKING)
    run_for(boxes, 100)
    assert boxes.answers() == dict.fromkeys(range(300), "limit")
    boxes.call(300, "call", "all")
    boxes.run()
    assert boxes.answers()[300] == []


def test_calls_too_many_for_one_entry_are_all_refused_when_loading_ends_the_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replicas.replica.class_runner.REFUSALS_MAX", 4)
    boxes = Boxes(tmp_path)
    boxes.log_clock()
    burst(boxes, 11, 1)
    before = boxes.replicas[boxes.at].machine.applied
    kill_worker(boxes, MAKING)
    assert boxes.answers() == dict.fromkeys(range(11), "limit")
    assert boxes.replicas[boxes.at].machine.applied == before + 3  # the constructor's failure is the twelfth


def test_calls_too_large_for_one_entry_all_get_the_error_of_their_constructor(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path, TEXT.replace("self.items = []", "raise ValueError('no setting')"))
    burst(boxes, 300, 60_000)
    boxes.run()
    replies = [reply for reply in boxes.replies(1) if reply.status != wire.Status.PARKED]
    assert len(replies) == 300
    assert all("ValueError" in str(reply.value) for reply in replies)


@pytest.mark.parametrize(("failures", "answer"), [(1, [b"x"]), (2, "limit")])
def test_large_object_that_does_not_fit_beside_others_is_loaded_once_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failures: int, answer: object
) -> None:
    monkeypatch.setattr("replicas.replica.class_runner_records.LARGE_STATE_BYTES", 1)
    boxes = Boxes(tmp_path)
    boxes.call(0, "call", "put", b"x")
    boxes.run()
    kill_idle_worker(boxes)
    boxes.send(boxes.at, 1, wire.Attach(boxes.session, 2, "test", "y", "Object", boxes.made_of, 0, True))
    boxes.send(boxes.at, 1, wire.Call(boxes.session, 1, 1, 2, "call", ("all", DATA.dumps([])), False))
    boxes.call(2, "call", "all")
    for _ in range(failures):
        kill_worker(boxes, MAKING)
    boxes.run()
    assert (boxes.answers()[1], boxes.answers()[2]) == ([], answer)
