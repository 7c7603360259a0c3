# SPDX-License-Identifier: Apache-2.0
"""A worker's calls at an empty queue share the sync of the next put, unless somebody is waiting for them."""

from collections.abc import Callable
from typing import Any

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.messages import Status
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.log_commands import Delete
from replicas.paxos.messages import Accept
from replicas.replica import core
from replicas.replica.clients.held_commands import GET_HOLD_MS, HOLD_MS, TaskEnds
from tests.replicas.replica.harness import Group

WORKER, PRODUCER = 7, 8
THREAD, BLOCK = 5, 6

Words = tuple[Any, ...]
"""An operation, followed by its arguments."""

GET: Words = ("get", True, THREAD)
TASK_DONE: Words = ("task_done", THREAD, 0)
TASK: Words = ("get_many", True, THREAD, 1, BLOCK)
END_BLOCK: Words = ("end_block", BLOCK, 0, True)
PUT: Words = ("put", True, b"job")


class Jobs(Group):
    """A worker and a producer, who are connected to the leader, and attached to one queue by handle 1."""

    def __init__(self, *, redeliver: bool = True) -> None:
        super().__init__(version=MACHINE_VERSION)
        self.at = self.leader()
        self.core = self.replicas[self.at]
        self.sessions = {who: self.open(self.at, who) for who in (WORKER, PRODUCER)}
        self.numbers = 0
        for who, session in self.sessions.items():
            self.attach(self.at, who, session, "Queue", 0, redeliver)

    def call(self, who: int, words: Words, *, call_slot: int = 0, handle: int = 1, tell: bool = False) -> wire.Call:
        """Sends a call, by default in a new call slot."""
        self.numbers += 1
        operation, *arguments = words
        call_slot = call_slot or self.numbers
        call = wire.Call(self.sessions[who], call_slot, self.numbers, handle, operation, tuple(arguments), tell)
        self.send(self.at, who, call)
        return call

    def finish(self, end: Words = END_BLOCK, get: Words = TASK) -> wire.Call:
        """Sends the end of a task, and the next get before the end can be chosen. Returns the end."""
        self.held = {Accept}
        call = self.call(WORKER, end)
        self.call(WORKER, get)
        self.held = set()
        self.deliver_all()
        return call

    def begin_second_job(self, end: Words = END_BLOCK, get: Words = TASK) -> None:
        """Gives the worker a job, after one whose end has shown that it does not wait for the answer."""
        self.call(WORKER, get)
        self.call(PRODUCER, PUT)
        self.finish(end, get)
        self.call(PRODUCER, PUT)

    def status(self, who: int, call: wire.Call) -> int | None:
        return next((reply.status for reply in self.replies(who) if reply.number == call.number), None)

    @property
    def unlogged(self) -> int:
        return len(self.core.clients.pending)

    def syncs(self) -> list[int]:
        return [sum(output.batch > 0 for output in outputs) for outputs in self.outputs.values()]


def idle() -> tuple[Jobs, wire.Call]:
    """Returns a group whose leader holds the end of a task and the next get, and that end."""
    jobs = Jobs()
    jobs.begin_second_job()
    end = jobs.finish()
    assert jobs.unlogged == 2
    return jobs, end


@pytest.mark.parametrize(
    ("end", "get"),
    [
        (END_BLOCK, TASK),
        (END_BLOCK, ("get_many", True, THREAD, 100, BLOCK)),
        (TASK_DONE, GET),
        (("tasks_done", THREAD, 0, 1), ("get_many", True, THREAD, 100, 0)),
    ],
    ids=["task", "tasks", "get", "get_many"],
)
def test_job_for_waiting_worker_takes_one_sync_on_each_replica(end: Words, get: Words) -> None:
    jobs = Jobs()
    jobs.begin_second_job(end, get)
    before, answers = jobs.syncs(), len(jobs.replies(WORKER))
    for _ in range(5):
        jobs.finish(end, get)
        jobs.pass_ms(GET_HOLD_MS - 1, step_ms=1)
        jobs.call(PRODUCER, PUT)
    assert jobs.syncs() == [count + 5 for count in before]
    assert [reply.status for reply in jobs.replies(WORKER)[answers:]] == [Status.OK] * 10


def test_coroutine_is_recognized_although_each_get_names_a_new_thread() -> None:
    jobs = Jobs()
    jobs.call(WORKER, ("get", True, 1))
    for thread in 1, 2:
        jobs.call(PRODUCER, PUT)
        jobs.finish(("task_done", thread, 0), ("get", True, thread + 1))
    assert jobs.unlogged == 2


def test_held_calls_are_proposed_after_the_hold() -> None:
    jobs, end = idle()
    assert jobs.core.wake_ms <= jobs.now_ms + GET_HOLD_MS
    assert not jobs.core.wants_iteration
    jobs.pass_ms(GET_HOLD_MS - 1, step_ms=1)
    assert jobs.status(WORKER, end) is None
    jobs.pass_ms(1, step_ms=1)
    assert (jobs.status(WORKER, end), jobs.unlogged) == (Status.OK, 0)


def test_hold_is_read_from_the_replicas_module(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core, "GET_HOLD_MS", 200)
    jobs, _ = idle()
    jobs.pass_ms(180)
    assert jobs.unlogged == 2


def test_later_get_does_not_extend_the_hold() -> None:
    jobs, _ = idle()
    jobs.pass_ms(GET_HOLD_MS - 1, step_ms=1)
    jobs.call(WORKER, GET)
    assert jobs.unlogged == 3
    jobs.pass_ms(1, step_ms=1)
    assert jobs.unlogged == 0


def test_release_behind_a_get_keeps_its_shorter_hold() -> None:
    jobs = Jobs()
    jobs.send(jobs.at, PRODUCER, wire.Attach(jobs.sessions[PRODUCER], 2, "test", "lock", "Lock", (), 0, True))
    jobs.call(PRODUCER, ("acquire", True, THREAD), handle=2)
    jobs.call(WORKER, GET)
    jobs.call(PRODUCER, ("release", jobs.replies(PRODUCER)[-1].value), handle=2, tell=True)
    assert jobs.unlogged == 2
    jobs.pass_ms(HOLD_MS, step_ms=1)
    assert jobs.unlogged == 0


def test_end_without_a_get_is_held_briefly_and_only_once() -> None:
    jobs = Jobs()
    jobs.begin_second_job(TASK_DONE, GET)
    end = jobs.call(WORKER, TASK_DONE)
    assert jobs.status(WORKER, end) is None
    jobs.pass_ms(HOLD_MS, step_ms=1)
    assert jobs.status(WORKER, end) == Status.OK
    jobs.call(WORKER, GET)
    jobs.call(PRODUCER, PUT)
    assert jobs.status(WORKER, jobs.call(WORKER, TASK_DONE)) == Status.OK


def test_awaited_end_is_not_held_for_the_get_of_another_coroutine() -> None:
    jobs = Jobs()
    for thread in 1, 2, 3:
        jobs.call(PRODUCER, PUT)
        jobs.call(WORKER, ("get", True, thread))
    jobs.call(WORKER, ("task_done", 1, 0))
    jobs.finish(("task_done", 2, 0), ("get", True, 4))  # the first coroutine goes on, while the second waits
    assert jobs.status(WORKER, jobs.call(WORKER, ("task_done", 3, 0))) == Status.OK


@pytest.mark.parametrize(
    "act",
    [
        lambda jobs: jobs.call(PRODUCER, ("join", THREAD)),
        lambda jobs: jobs.call(PRODUCER, ("state",)),
        lambda jobs: jobs.call(PRODUCER, ("put_later", True, b"job", None, THREAD, 1_000_000)),
        lambda jobs: jobs.send(jobs.at, WORKER, wire.Withdraw(jobs.sessions[WORKER], jobs.numbers, jobs.numbers, True)),
        lambda jobs: jobs.send(jobs.at, WORKER, wire.Keepalive(jobs.sessions[WORKER], 1)),
        lambda jobs: jobs.send(jobs.at, WORKER, wire.Close(jobs.sessions[WORKER])),
        lambda jobs: jobs.send(jobs.at, -1, wire.Query(1, "locks", ("",))),
        lambda jobs: (jobs.core.hand_over(), jobs.deliver_all()),
    ],
    ids=["join", "read", "put", "cancellation", "exit", "close", "query", "hand-over"],
)
def test_hold_is_ended_by(act: Callable[[Jobs], object]) -> None:
    jobs, end = idle()
    act(jobs)
    assert jobs.status(WORKER, end) == Status.OK


def test_keepalive_of_the_worker_ends_the_hold_and_that_of_another_session_does_not() -> None:
    jobs = Jobs()
    for who, session in jobs.sessions.items():
        jobs.send(jobs.at, who, wire.Keepalive(session, 1))  # the first one is logged
    jobs.call(WORKER, GET)
    jobs.send(jobs.at, PRODUCER, wire.Keepalive(jobs.sessions[PRODUCER], 2))
    assert jobs.unlogged == 1
    jobs.send(jobs.at, WORKER, wire.Keepalive(jobs.sessions[WORKER], 2))
    assert jobs.unlogged == 0


def test_delayed_item_is_delivered_when_it_is_due() -> None:
    jobs = Jobs()
    jobs.call(PRODUCER, ("put_later", True, b"job", None, THREAD, 3_000))
    get = jobs.call(WORKER, GET)
    assert jobs.unlogged == 1
    jobs.pass_ms(4, step_ms=1)
    assert jobs.status(WORKER, get) == Status.OK


def test_end_is_not_held_while_join_waits() -> None:
    jobs = Jobs()
    jobs.begin_second_job()
    join = jobs.call(PRODUCER, ("join", THREAD))
    jobs.finish()
    assert jobs.status(PRODUCER, join) == Status.OK


def test_failed_block_is_not_held() -> None:
    jobs = Jobs()
    jobs.begin_second_job()
    assert jobs.status(WORKER, jobs.call(WORKER, ("end_block", BLOCK, 0, False))) == Status.OK


@pytest.mark.parametrize(
    ("prepare", "status"),
    [
        (lambda jobs: jobs.call(PRODUCER, PUT), Status.OK),
        (lambda jobs: jobs.call(PRODUCER, ("shutdown", False)), Status.ERROR),
        (lambda jobs: (jobs.core.submit_own(Delete("test", "x")), jobs.deliver_all()), Status.ERROR),
    ],
    ids=["has an item", "is shut down", "is deleted"],
)
def test_get_is_answered_at_once_if_queue(prepare: Callable[[Jobs], object], status: Status) -> None:
    jobs = Jobs()
    prepare(jobs)
    assert jobs.status(WORKER, jobs.call(WORKER, GET)) == status


def test_get_with_timeout_or_without_blocking_is_not_held() -> None:
    jobs = Jobs()
    assert jobs.status(WORKER, jobs.call(WORKER, GET, tell=True)) == Status.PARKED
    assert jobs.status(WORKER, jobs.call(WORKER, ("get", False, THREAD))) == Status.ERROR


def test_get_is_not_held_behind_a_put_in_flight() -> None:
    jobs = Jobs()
    jobs.held = {Accept}
    jobs.call(PRODUCER, PUT)
    get = jobs.call(WORKER, GET)
    jobs.held = set()
    jobs.deliver_all()
    assert jobs.status(WORKER, get) == Status.OK


def test_resent_get_is_answered_again_at_once() -> None:
    jobs = Jobs()
    get = jobs.call(WORKER, GET)
    jobs.call(PRODUCER, PUT)
    jobs.received.clear()
    jobs.send(jobs.at, WORKER, get)
    assert jobs.status(WORKER, get) == Status.OK


def test_acknowledgement_of_plain_get_is_not_held() -> None:
    jobs = Jobs(redeliver=False)
    jobs.begin_second_job(TASK_DONE, GET)
    assert jobs.status(WORKER, jobs.call(WORKER, TASK_DONE)) == Status.OK


def test_get_is_not_held_if_its_call_slot_acknowledges_an_item_of_another_queue() -> None:
    jobs = Jobs(redeliver=False)
    jobs.send(jobs.at, WORKER, wire.Attach(jobs.sessions[WORKER], 2, "test", "other", "Queue", (0, False), 0, True))
    jobs.call(PRODUCER, PUT)
    first = jobs.call(WORKER, GET)
    jobs.call(WORKER, GET, call_slot=first.call_slot, handle=2)
    assert jobs.unlogged == 0
    jobs.call(WORKER, GET, handle=2)
    assert jobs.unlogged == 1


@pytest.mark.parametrize("operation", ["get", "get_many", "task_done", "tasks_done", "end_block"])
def test_call_with_wrong_arguments_is_refused(operation: str) -> None:
    jobs = Jobs()
    jobs.begin_second_job()
    call = wire.Call(jobs.sessions[WORKER], 99, 99, 1, operation, (None,) * 5, False)
    jobs.core.on_client_message(WORKER, call, codec.encode(call))
    jobs.pass_ms(HOLD_MS, step_ms=1)
    assert jobs.status(WORKER, call) == Status.ERROR


@pytest.mark.parametrize("is_attached", [False, True])
def test_get_on_a_handle_that_is_no_queue_is_refused_at_once(is_attached: bool) -> None:
    jobs = Jobs()
    if is_attached:
        jobs.send(jobs.at, WORKER, wire.Attach(jobs.sessions[WORKER], 2, "test", "y", "Lock", (), 0, True))
    assert jobs.status(WORKER, jobs.call(WORKER, GET, handle=2)) == Status.ERROR


def test_get_is_held_in_a_call_slot_that_has_nothing_to_acknowledge() -> None:
    jobs = Jobs()
    refused = jobs.call(WORKER, ("get", False, THREAD))
    jobs.call(WORKER, GET, call_slot=refused.call_slot)
    assert jobs.unlogged == 1


@pytest.mark.parametrize(
    ("handle", "thread", "is_followed"), [(1, THREAD, True), (2, THREAD, False), (1, THREAD + 1, False)]
)
def test_end_of_one_of_several_workers_is_followed_only_by_its_own_get(
    handle: int, thread: int, is_followed: bool
) -> None:
    ends = TaskEnds()
    ends.without_get = 2
    end = wire.Call(1, 1, 1, 1, "task_done", (THREAD, 0), False)
    assert ends.is_followed_by(end, wire.Call(1, 2, 1, handle, "get", (True, thread), False)) == is_followed
