# SPDX-License-Identifier: Apache-2.0
"""A queue's `max_deliveries` and retry delays through a rolling deploy, and when its failed items are retried."""

from contextlib import suppress
from queue import Empty

import pytest

from dthreading.errors import ObjectMismatch
from dthreading.wire.codec import pack
from dthreading.wire.identifiers import EDITS, left_out, next_handle
from dthreading.wire.kinds.containers import PUT
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.messages import Attach, Call, Lifetime, Note
from dthreading.wire.versions import MACHINE_VERSION, OLDEST_SERVED
from replicas.machine.core import Machine
from replicas.machine.lifetimes import needs_time
from replicas.objects.clock import SOON, Time
from replicas.objects.queues import queue as queues_queue
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of

BY_NAME = EDITS | sum(map(left_out, range(5)))


def take(queue: Handle) -> None:
    """Does a job, if there is one."""
    with suppress(Empty):
        queue.get(False)
        queue.task_done()


def attach(client: Client, *arguments: object) -> Handle:
    """Opens the queue without a note, so that the start of the process is unknown."""
    queue = Handle(client, next_handle(client.bench.machine.sessions[client.id].handle_top, EDITS))
    client.bench.do(Attach(client.id, queue.number, "n", "x", "Queue", arguments, 0, True))
    return queue


class Deployment:
    """Processes that open one queue in turn. The state passes through a snapshot at each step."""

    def __init__(self, version: int = MACHINE_VERSION) -> None:
        self.bench: Bench = bench_of(version)
        self.now_s = 0
        self.began_s: dict[str, int] = {}

    def open(
        self, process: str, *options: object, flags: int = EDITS, lifetime: int = Lifetime.NAMED, takes: bool = True
    ) -> Handle:
        """Opens the queue in a new session of that process, which then takes a job or only reads."""
        self.now_s += 2
        client, handle = self.bench.open(process), next_handle(0, flags)
        age_s = self.now_s - self.began_s.setdefault(process, self.now_s - 1)
        note = Note(process, age_ms=1000 * age_s).about(client.id, "n", "x", lifetime)
        for command in note, Attach(client.id, handle, "n", "x", "Queue", (0, False, *options), int(lifetime), True):
            if needs_time(self.bench.machine, command):
                self._log_time()
            self.bench.do(command)
            self.bench.machine = Machine.restore([self.bench.machine.dump()])
        queue = Handle(client, handle)
        queue.qsize()
        if takes:
            take(queue)
        if self.bench.machine.clock.alarms.earliest == SOON:
            self._log_time()
        return queue

    def _log_time(self) -> None:
        self.bench.do(Time(self.now_s * 1_000_000, 1, 1, 2, 1, 1, 1, is_leaders=True))

    @property
    def in_force(self) -> tuple[object, ...]:
        return self.bench.object("x").arguments[2:]


@pytest.mark.parametrize("how", [{}, {"flags": 0, "lifetime": Lifetime.AUTOMATIC}], ids=["named", "unnamed"])
@pytest.mark.parametrize(("old", "new"), [((3,), (5,)), ((3,), ()), ((), (3,)), ((3, 1.0), (3, 2.0, 9.0))])
@pytest.mark.parametrize("version", [11, OLDEST_SERVED, MACHINE_VERSION])
def test_new_release_changes_them_and_old_process_does_not_change_them_back(old, new, how, version) -> None:
    deployment = Deployment(version)
    first = deployment.open("old", *old, **how)
    deployment.open("new", *new, **how).put(False, b"job")
    assert (first.qsize(), deployment.in_force) == (1, new)
    deployment.bench.expire(first.client)
    deployment.open("old", *old, **how)
    assert deployment.in_force == new


def test_empty_queue_remembers_the_change_through_an_outage() -> None:
    deployment = Deployment()
    for queue in deployment.open("old", 3), deployment.open("new", 5):
        deployment.bench.expire(queue.client)
    deployment.open("new", 5)
    deployment.open("old", 3)
    assert deployment.in_force == (5,)


def test_rollback_changes_them_back() -> None:
    deployment = Deployment()
    for process, max_deliveries in ("old", 3), ("new", 5), ("rollback", 3), ("new", 5):
        deployment.open(process, max_deliveries)
    assert deployment.in_force == (3,)


def test_session_can_undo_its_own_change() -> None:
    deployment = Deployment()
    deployment.open("old", 3)
    new = deployment.open("new", 5)
    take(attach(new.client, 0, False, 3))
    assert deployment.in_force == (3,)


def test_version_5_refuses_the_change() -> None:
    deployment = Deployment(5)
    deployment.open("old", 3)
    with pytest.raises(ObjectMismatch, match="max_deliveries=3, not 5"):
        deployment.open("new", 5)


def fail_one(queue: Handle) -> None:
    queue.put(False, b"job")
    queue.get_many(False, 1, 1, 7)
    queue.fail_block(7, 0, "why")


@pytest.mark.parametrize(
    ("version", "flags", "given", "expected"),
    [
        (6, BY_NAME, (), (1, 2.0)),
        (6, EDITS, (), ()),
        (6, BY_NAME - left_out(2), (), ()),
        (6, EDITS, (4,), (4,)),
        (6, BY_NAME, (4,), (4,)),
        (5, BY_NAME, (), ()),
    ],
)
def test_retry_restores_the_options_that_are_left_out(version, flags, given, expected) -> None:
    deployment = Deployment(version)
    worker = deployment.open("worker", 1, 2.0)
    fail_one(worker)
    worker.client.close()
    assert deployment.open("script", *given, flags=flags).retry_failed(-1) == 1
    assert deployment.in_force == expected


def test_retry_does_not_restore_a_limit_that_was_removed() -> None:
    deployment = Deployment()
    old = deployment.open("old", 1)
    fail_one(old)
    deployment.open("new").client.close()
    old.client.close()
    assert deployment.open("script", flags=BY_NAME).retry_failed(-1) == 1
    assert deployment.in_force == ()


def test_change_is_logged_once() -> None:
    bench = bench_of()
    notices = []
    for max_deliveries, client in [(given, bench.open("web")) for given in (3, 5, 5, 3)]:
        queue = attach(client, 0, False, max_deliveries)
        notices += bench.do(Call(client.id, 0, 1, queue.number, "get", (False,), False)).notices
    assert notices == ["Queue 'x' of 'n' now has max_deliveries=5 (was 3), as given by 'web'"]


def test_only_the_latest_replaced_options_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues_queue, "REPLACED_MAX", 2)
    deployment = Deployment()
    for process, max_deliveries in ("a", 1), ("b", 2), ("c", 3), ("d", 4), ("b", 2), ("c", 3):
        deployment.open(process, max_deliveries)
    assert deployment.in_force == (4,)
    deployment.open("a", 1)
    assert deployment.in_force == (1,)


def test_older_client_does_not_change_them_for_a_named_queue() -> None:
    """Its handle has no flags, and it sends defaults as if the program had given them."""
    deployment = Deployment()
    deployment.open("new", 3)
    with pytest.raises(ObjectMismatch):
        deployment.open("old", 5, flags=0)
    assert deployment.in_force == (3,)


def test_new_session_does_not_change_them_back_before_the_clock_has_moved() -> None:
    """Until then, the replicas cannot tell whether its process is older than the change."""
    bench = bench_of()
    for max_deliveries in 3, 5, 3:
        take(attach(bench.open(), 0, False, max_deliveries))
    assert bench.object("x").arguments == (0, False, 5)


def test_later_session_whose_process_has_no_recorded_start_changes_them_back() -> None:
    deployment = Deployment()
    deployment.open("old", 3)
    deployment.open("new", 5)
    take(attach(deployment.bench.open(), 0, False, 3))
    assert deployment.in_force == (3,)


def test_value_that_is_replaced_again_is_remembered_as_the_latest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues_queue, "REPLACED_MAX", 2)
    deployment = Deployment()
    for process, max_deliveries in zip("abcdec", (3, 5, 3, 7, 9, 3), strict=True):
        deployment.open(process, max_deliveries)
    assert deployment.in_force == (9,)


def test_option_changes_to_a_value_that_maxsize_once_had() -> None:
    deployment = Deployment()
    deployment.open("old", 3).resize(5)
    deployment.open("new", 5)
    assert deployment.in_force == (5,)


def test_maxsize_does_not_change_along_with_them_while_it_is_in_use_at_version_11() -> None:
    bench = bench_of(11)
    for arguments in (1, False, 3), (2, False, 5):
        bench.do(Attach(bench.open().id, next_handle(0, EDITS), "n", "x", "Queue", arguments, 0, True))
    assert bench.object("x").arguments == (1, False, 3)


def test_session_from_before_the_change_does_not_change_them_back_although_its_start_is_unknown() -> None:
    deployment = Deployment()
    early = deployment.bench.open()
    deployment.open("old", 3)
    deployment.open("new", 5)
    take(attach(early, 0, False, 3))
    assert deployment.in_force == (5,)


def test_client_of_release_0_3_does_not_change_them_for_an_unnamed_queue() -> None:
    """It sends no note, and its defaults look like arguments that the program has given."""
    deployment = Deployment()
    deployment.open("new", 3, flags=0, lifetime=Lifetime.AUTOMATIC)
    with pytest.raises(ObjectMismatch):
        deployment.bench.open().attach("Queue", "x", 0, False, lifetime=Lifetime.AUTOMATIC).qsize()
    assert deployment.in_force == (3,)


@pytest.mark.parametrize(
    ("given", "is_attached", "expected"),
    [((None, 5.0), False, (1, 5.0)), ((), True, (1,))],
    ids=["set", "in use"],
)
def test_retry_does_not_restore_a_delay_that_another_program_has_chosen(given, is_attached, expected) -> None:
    deployment = Deployment()
    worker = deployment.open("worker", 1, 2.0)
    fail_one(worker)
    worker.client.close()
    other = deployment.open("other", *given, flags=EDITS | left_out(2))
    script = deployment.open("script", flags=BY_NAME)
    if not is_attached:
        other.detach()
    assert script.retry_failed(-1) == 1
    assert deployment.in_force == expected


@pytest.mark.parametrize(("later_s", "in_force"), [(-1, (5,)), (0, (3,))])
def test_process_counts_as_old_only_if_it_began_before_the_change(later_s: int, in_force: tuple[int]) -> None:
    deployment = Deployment()
    deployment.open("old", 3)
    deployment.open("new", 5)
    deployment.began_s["other"] = deployment.now_s + later_s
    deployment.open("other", 3)
    assert deployment.in_force == in_force


def test_retry_restores_no_options_for_items_that_were_only_put_among_the_failed_ones() -> None:
    deployment = Deployment()
    deployment.bench.open().attach("Queue", "x.failed", 0, False).put(False, b"job")
    assert deployment.open("script", flags=BY_NAME).retry_failed(-1) == 1
    assert deployment.in_force == ()


def test_retry_does_not_restore_maxsize() -> None:
    deployment = Deployment()
    worker = deployment.bench.open().attach("Queue", "x", 5, False, 1)
    fail_one(worker)
    worker.client.close()
    assert deployment.open("script", flags=BY_NAME).retry_failed(-1) == 1
    assert deployment.bench.object("x").arguments == (0, False, 1)


def test_queue_in_quarantine_keeps_them() -> None:
    deployment = Deployment()
    deployment.open("old", 3)
    bench = deployment.bench
    bench.mark_broken("x")
    bench.do(Attach(bench.open().id, next_handle(0, EDITS), "n", "x", "Queue", (0, False, 5), 0, True))
    assert deployment.in_force == (3,)


TAKES = {
    "get": lambda queue: queue.get(False),
    "get_many": lambda queue: queue.get_many(False, 1, 5, 0),
    "get_in_block": lambda queue: queue.get_in_block(False, 1, 1, 7),
    "get_first": lambda queue: queue.get_first(pack_numbers([queue.number]), False, 1, 7, False),
}
PUTS = {
    "put": lambda queue: queue.put(False, b"job"),
    "offer": lambda queue: queue.offer(b"job", None, 1),
    "put_many": lambda queue: queue.put_many(False, *joined([b"job"]), None, 1),
    "put_later": lambda queue: queue.put_later(False, b"job", None, 1, 5),
    "put_many_later": lambda queue: queue.put_many_later(False, *joined([b"job"]), None, 1, 5),
    "retry_failed": lambda queue: queue.retry_failed(-1),
    "transact": lambda queue: queue.transact(
        pack_numbers([queue.number]), pack([(0, PUT, b"job", None, 0)]), b"", False, 1
    ),
}


@pytest.mark.parametrize("how", [{}, {"flags": 0, "lifetime": Lifetime.AUTOMATIC}], ids=["named", "unnamed"])
def test_opening_and_reading_change_nothing(how) -> None:
    deployment = Deployment()
    worker = deployment.open("worker", 5, **how)
    worker.put(False, b"job")
    monitor = deployment.open("monitor", 1, 2.0, takes=False, **how)
    worker.detach()
    assert (monitor.state()[0], len(monitor.peek(0, 1)), deployment.in_force) == (1, 1, (5,))


@pytest.mark.parametrize("way", TAKES)
def test_take_applies_them_although_a_running_process_gives_others(way: str) -> None:
    deployment = Deployment()
    deployment.open("monitor", 1, takes=False).put(False, b"job")
    TAKES[way](deployment.open("worker", 5, takes=False))
    assert deployment.in_force == (5,)


@pytest.mark.parametrize("way", PUTS)
def test_put_applies_one_only_while_no_running_process_gives_the_present_value(way: str) -> None:
    deployment = Deployment()
    worker = deployment.open("worker", 5, flags=BY_NAME - left_out(2))
    producer = deployment.open("producer", 1, 2.0, takes=False)
    PUTS[way](producer)
    assert deployment.in_force == (5, 2.0)
    worker.client.close()
    PUTS[way](producer)
    assert deployment.in_force == (1, 2.0)


def test_old_worker_does_not_undo_a_put_that_was_made_in_its_absence() -> None:
    deployment = Deployment()
    old = deployment.open("old", 3)
    new = deployment.open("new", 5, takes=False)
    deployment.bench.expire(old.client)
    new.put(False, b"job")
    deployment.open("old", 3)
    assert deployment.in_force == (5,)
