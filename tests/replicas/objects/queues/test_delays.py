# SPDX-License-Identifier: Apache-2.0
"""The replicas' side of delayed items and retries."""

import math
import queue
from typing import Any

import pytest

from dthreading.errors import ShutDown
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX, cut, item_ref_of, joined, sizes_of
from dthreading.wire.kinds.queue_rules import retry_delay_us
from dthreading.wire.limits import DELAY_US_MAX
from replicas.machine.core import Machine
from replicas.objects.clock import WORK_AT_ONCE, Time
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.machine.random_log import check

THREAD, BLOCK = 1, 2
SECOND = 1_000_000
KINDS = ["Queue", "LifoQueue", "PriorityQueue"]


def advance(bench: Bench, microseconds: int = 0) -> None:
    """Moves the clock, on a machine that has been through a snapshot."""
    dumped = bench.machine.dump()
    bench.machine = Machine.restore([dumped])
    assert bench.machine.dump() == dumped
    bench.do(Time(bench.machine.clock.now_us + microseconds, 1, 0, 2, 0, 1, 1, is_leaders=True))
    check(bench.machine)


def put(jobs: Handle, letters: str, delay_us: int, *, waits: bool = False) -> Any:
    items = [letter.encode() for letter in letters]
    return jobs.put_many_later(waits, *joined(items), tuple(items), THREAD, delay_us)


def take(jobs: Handle, block: int = 0) -> str:
    sizes, bodies = jobs.get_many(False, THREAD, 99, block)
    return b"".join(cut(bodies, sizes_of(sizes))).decode()


@pytest.mark.parametrize(("kind", "order"), [*zip(KINDS, ["dbca", "acbd", "abcd"], strict=True)])
def test_due_items_enter_as_if_they_were_put_then(kind: str, order: str) -> None:
    bench = bench_of()
    jobs = bench.open().attach(kind, "q", 0, False)
    jobs.put_later(False, b"a", b"a", THREAD, 20)
    put(jobs, "bc", 10)
    jobs.put(False, b"d", b"d")
    advance(bench, SECOND)  # the delays begin only now
    advance(bench, 9)
    assert (jobs.qsize(), bench.object("q").summary()["delayed"]) == (1, 3)
    advance(bench, 1)
    assert jobs.qsize() == 3
    advance(bench, 10)
    assert take(jobs) == order
    assert not bench.machine.clock.alarms.due


def test_delayed_items_count_for_maxsize_and_join() -> None:
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 2, False)
    assert put(jobs, "abc", 10) == (2, "full")
    with pytest.raises(queue.Full):
        jobs.put(False, b"x")
    putter = jobs.parked("put_later", True, b"c", None, THREAD, 10)
    batch = jobs.parked("put_many_later", True, *joined([b"d", b"e"]), None, THREAD, 10)
    getter, joiner = jobs.parked("get_many", True, THREAD, 9, 0), jobs.parked("join")
    advance(bench)
    advance(bench, 10)
    assert (getter.outcome(), putter.outcome()) == (joined([b"a", b"b"]), None)
    assert (jobs.qsize(), jobs.state(), joiner.waits) == (0, (2, 2, 4, False), True)
    assert batch.withdraw() == (1, "full")


def test_shutdown_lets_delayed_items_finish() -> None:
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, False)
    put(jobs, "a", 10)
    first = jobs.parked("get", True)
    jobs.shutdown(False)
    second = jobs.parked("get", True)
    advance(bench)
    advance(bench, 10)
    assert first.outcome() == b"a"
    with pytest.raises(ShutDown):
        second.outcome()


def test_immediate_shutdown_discards_delayed_items() -> None:
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, False)
    put(jobs, "ab", 10)
    jobs.shutdown(True)
    advance(bench, SECOND)
    assert (jobs.state(), bench.object("q").stored) == ((0, 0, 0, True), {})


@pytest.mark.parametrize("elapsed_us", [9, 10], ids=["delayed", "due"])
def test_withdrawn_offer_is_taken_out(elapsed_us: int) -> None:
    bench = bench_of()
    client = bench.open()
    jobs = client.attach("Queue", "q", 0, False)
    jobs.offer_later(b"a", None, THREAD, 10)
    advance(bench)
    bench.do(Time(elapsed_us, 1, 0, 2, 0, 1, 1, is_leaders=True))
    with pytest.raises(RuntimeError, match="undone"):
        client.withdraw(client.last, undo=True)
    assert (jobs.state(), bench.object("q").stored) == ((0, 0, 0, False), {})


@pytest.mark.parametrize("kind", KINDS)
def test_items_that_fall_due_together_are_handled_in_parts(kind: str) -> None:
    bench = bench_of()
    jobs, sizes = bench.open().attach(kind, "q", 0, False), [0]
    items = [b"%d" % n for n in range(BATCH_ITEMS_MAX)]
    jobs.put_many_later(False, *joined(items), tuple(range(len(items))), THREAD, 1)
    advance(bench)
    while bench.machine.clock.alarms.due:
        advance(bench, 1)
        sizes.append(jobs.qsize())
        assert 0 < sizes[-1] - sizes[-2] <= WORK_AT_ONCE
    assert jobs.get_many(False, THREAD, len(items), 0) == joined(items[:: -1 if kind == "LifoQueue" else 1])


def test_due_item_that_cannot_be_compared_goes_to_the_tail() -> None:
    bench = bench_of()
    jobs = bench.open().attach("PriorityQueue", "q", 0, False)
    put(jobs, "a", 1)
    jobs.put(False, b"b", 7)
    advance(bench)
    advance(bench, 1)
    assert (take(jobs), take(jobs)) == ("b", "a")


@pytest.mark.parametrize("kind", KINDS)
def test_retry_delay_doubles_up_to_its_maximum(kind: str) -> None:
    bench = bench_of()
    jobs = bench.open().attach(kind, "q", 0, False, 5, 1.0, 5.0)
    jobs.put(False, b"a", 1)
    for seconds in (1, 2, 4, 5, None):
        assert take(jobs, BLOCK) == "a"
        jobs.end_block(BLOCK, 0, False)
        advance(bench)
        if seconds:
            advance(bench, seconds * SECOND - 1)
            assert jobs.qsize() == 0
            advance(bench, 1 if seconds == 5 else seconds * SECOND // 4 + 1)
    assert (jobs.state()[0], bench.object("q.failed").contents.size) == (0, 1)


def test_only_counted_returns_are_delayed() -> None:
    bench = bench_of()
    worker, jobs = bench.open(), bench.open().attach("Queue", "q", 0, True, None, 1.0)
    own = worker.attach("Queue", "q", 0, True, None, 1.0)
    large = item_ref_of(bytes(16))
    jobs.add_part(large, 0, b"part")
    jobs.put(False, large)
    jobs.put(False, b"b")
    own.get(False)
    own.arrived(large)
    own.get(False)
    bench.expire(worker)
    assert (take(jobs), jobs.state()[0]) == ("b", 1)
    advance(bench)
    advance(bench, 2 * SECOND)
    assert jobs.part(jobs.get(False), 0) == b"part"


def test_retry_delay_has_jitter_and_limits() -> None:
    delays = {retry_delay_us(serial, 1, 1.0) for serial in range(100)}
    assert len(delays) == 100
    assert SECOND <= min(delays) < 1.2 * SECOND < max(delays) < 1.25 * SECOND
    assert (retry_delay_us(1, 10**9, 1.0), retry_delay_us(1, 2, 600.0)) == (300 * SECOND, 600 * SECOND)


@pytest.mark.parametrize("delay_us", [0, -1, DELAY_US_MAX + 1])
def test_invalid_delay_is_refused(delay_us: int) -> None:
    jobs = bench_of().open().attach("Queue", "q", 0, False)
    with pytest.raises(ValueError, match="a delay is"):
        put(jobs, "a", delay_us)
    with pytest.raises(ValueError, match="a delay is"):
        jobs.put_later(False, b"a", None, THREAD, delay_us)


@pytest.mark.parametrize(
    ("version", "options"),
    [(4, (None, 1.0)), (5, (None,)), (5, (0, 1.0)), (5, (1, -1.0)), (5, (1, math.nan)), (5, (1, 1.0, 1.0, 1.0))],
)
def test_invalid_arguments_are_refused(version: int, options: tuple[Any, ...]) -> None:
    with pytest.raises(TypeError):
        bench_of(version).open().attach("Queue", "q", 0, False, *options).qsize()


def test_due_item_that_cannot_be_compared_with_an_earlier_one_goes_to_the_tail() -> None:
    bench = bench_of()
    jobs = bench.open().attach("PriorityQueue", "q", 0, False)
    jobs.put_many_later(False, *joined([b"2", b"1", b"a"]), (2, 1, "a"), THREAD, SECOND)
    advance(bench)
    advance(bench, SECOND)
    assert [jobs.get(False) for _ in range(3)] == [b"1", b"2", b"a"]


@pytest.mark.parametrize("most", [1, 3, 9])
def test_peek_shows_the_first_delayed_items_to_fall_due(most: int) -> None:
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, False)
    for letters, delay_us in ("cd", 20), ("ab", 10):
        put(jobs, letters, delay_us)
    advance(bench, SECOND)
    timed = [(SECOND + 10, b"a"), (SECOND + 10, b"b"), (SECOND + 20, b"c"), (SECOND + 20, b"d")]
    assert [(due_us, item) for due_us, _, item in bench.object("q").contents.delayed.peek(most)] == timed[:most]


def test_delayed_put_is_not_handed_to_a_waiting_getter() -> None:
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, False)
    getting = jobs.parked("get", True)
    jobs.put_later(False, b"a", None, THREAD, 10)
    advance(bench)
    assert getting.waits
    advance(bench, 10)
    assert getting.outcome() == b"a"


def test_batches_that_fall_due_together_share_the_work_of_one_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.machine.alarms.WORK_AT_ONCE", 4)
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, False)
    for letters in "abc", "def", "ghi":
        put(jobs, letters, 10)
    advance(bench)
    for expected in "abcd", "efgh", "i":
        advance(bench, 10)
        assert take(jobs) == expected


def test_longest_delay_is_accepted() -> None:
    assert put(bench_of().open().attach("Queue", "q", 0, False), "a", DELAY_US_MAX) == (1, "")
