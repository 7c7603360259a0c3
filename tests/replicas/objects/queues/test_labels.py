# SPDX-License-Identifier: Apache-2.0
"""The rules of ids and lanes that a client's tests cannot reach: undone gets, waiters, quotas and invalid calls."""

from queue import Empty

import pytest

from dthreading.errors import LimitExceeded
from dthreading.wire.codec import pack_call
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.queue_items import LABEL_BYTES_MAX, LABELLED_BATCH_MAX, cut, joined, sizes_of
from dthreading.wire.messages import Lifetime
from replicas.migration.versions import LABELS_SINCE
from replicas.objects.queues.entries import Run
from replicas.objects.queues.labels import LABEL_BYTES
from replicas.objects.queues.queue import Queue
from tests.replicas.machine.harness import PARKED, Bench, Handle, bench_of


def open_queue(bench: Bench, maxsize: int = 0, kind: str = "Queue", **options: int) -> Handle:
    return bench.open().attach(kind, "q", maxsize, False, **options)


def put(jobs: Handle, item: bytes, item_id: bytes = b"", lane: bytes = b"", limit: int = 1, *, replace: bool = False):
    return jobs.put_labelled(True, item, None, 1, 0, (item_id, lane, limit, replace))


def take(jobs: Handle, block: int, most: int = 1) -> list[bytes]:
    sizes, items = jobs.get_many(False, 1, most, block)
    return cut(items, sizes_of(sizes))


def undo_latest(jobs: Handle) -> None:
    with pytest.raises(RuntimeError, match="was undone"):
        jobs.client.withdraw(jobs.client.last, undo=True)


def queued(jobs: Handle) -> list[bytes]:
    return [item for item, *_ in jobs.peek_all()]


@pytest.mark.parametrize("ends", [False, True], ids=["withdrawn", "session ends"])
def test_undone_plain_get_has_its_id_again(bench: Bench, ends: bool) -> None:
    jobs, getter = open_queue(bench), open_queue(bench)
    put(jobs, b"first", b"a")
    assert (getter.get(False, 1), jobs.item_state(b"a")) == (b"first", None)
    if ends:
        bench.expire(getter.client)
    else:
        undo_latest(getter)
    assert (jobs.item_state(b"a"), put(jobs, b"second", b"a"), queued(jobs)) == ("waiting", False, [b"first"])


def test_undone_plain_get_leaves_its_id_to_a_newer_item(bench: Bench) -> None:
    jobs, getter = open_queue(bench), open_queue(bench)
    put(jobs, b"first", b"a")
    getter.get(False, 1)
    assert put(jobs, b"second", b"a")
    undo_latest(getter)
    assert queued(jobs) == [b"first", b"second"]
    assert (jobs.cancel_item(b"a"), queued(jobs)) == (True, [b"first"])


def test_label_counts_until_its_get_is_acknowledged(bench: Bench) -> None:
    jobs = open_queue(bench)
    put(jobs, b"item", b"abc")
    assert bench.object("q").data_footprint == Queue.item_bytes + len(b"item") + LABEL_BYTES + 2 * len(b"abc")
    assert bench.object("q").stored == {jobs.client.id: len(b"item") + len(b"abc")}
    jobs.get(False, 1)
    jobs.client.acknowledge(jobs.client.last)
    assert (bench.object("q").data_footprint, bench.object("q").stored) == (0, {})


def test_returning_item_goes_before_the_ready_one_of_its_lane(bench: Bench) -> None:
    jobs = open_queue(bench)
    for item in b"1", b"2", b"3":
        put(jobs, item, lane=b"x", limit=0)
    assert take(jobs, 7) == [b"1"]
    undo_latest(jobs)
    assert queued(jobs) == [b"1", b"2", b"3"]


def test_replacement_brings_its_own_limit(bench: Bench) -> None:
    jobs = open_queue(bench)
    put(jobs, b"1", lane=b"x")
    put(jobs, b"2", b"a", b"x", limit=2)
    put(jobs, b"3", lane=b"x")
    take(jobs, 7)
    put(jobs, b"new", b"a", b"x", limit=1, replace=True)
    with pytest.raises(Empty):
        take(jobs, 8)
    put(jobs, b"newer", b"a", b"x", limit=2, replace=True)
    assert take(jobs, 8) == [b"newer"]


def test_end_of_a_task_serves_getters_and_then_admits_a_long_line_of_putters(bench: Bench) -> None:
    jobs = open_queue(bench, maxsize=1)
    put(jobs, b"running", lane=b"x")
    take(jobs, 7)
    put(jobs, b"held", lane=b"x")
    sessions = [open_queue(bench, maxsize=1) for _ in range(6)] * 200  # more than Python's limit of recursion
    getters = [each.parked("get_many", True, 1, 1, block) for block, each in enumerate(sessions, 8)]
    for number, each in enumerate(sessions):
        assert put(each, b"%d" % number, b"%d" % number) is PARKED
    jobs.end_block(7, 0, True)
    assert [getter.outcome()[1] for getter in getters] == [b"held", *(b"%d" % n for n in range(len(sessions) - 1))]
    assert not bench.object("q").putters


def test_waiting_plain_get_is_refused_at_the_first_item_of_a_lane(bench: Bench) -> None:
    jobs = open_queue(bench)
    plain, block = jobs.parked("get", True, 1), jobs.parked("get_many", True, 1, 1, 7)
    put(jobs, b"item", lane=b"x")
    with pytest.raises(ValueError, match=r"queue\.task\(\)"):
        plain.outcome()
    assert block.outcome()[1] == b"item"


def test_waiting_batch_enters_its_lane_in_order(bench: Bench) -> None:
    jobs = open_queue(bench, maxsize=2)
    items = [b"%d" % number for number in range(5)]
    batch = jobs.parked("put_many_labelled", True, *joined(items), 1, 0, (b"", b"x", 1, False))
    for block, item in enumerate(items, 7):
        assert take(jobs, block, most=5) == [item]
        jobs.end_block(block, 0, True)
    assert batch.outcome() == (5, "")


def test_one_call_takes_a_limited_number_of_labelled_items(bench: Bench) -> None:
    jobs = open_queue(bench)
    steps = [(0, verbs.PUT, b"", None, 0, (b"%d" % n, b"", 1, False)) for n in range(LABELLED_BATCH_MAX + 1)]
    jobs.transact(verbs.pack_step_numbers([jobs.number]), pack_call(steps), b"", False, 1)
    assert len(take(jobs, 7, most=LABELLED_BATCH_MAX + 1)) == LABELLED_BATCH_MAX
    with pytest.raises(LimitExceeded, match="LABELLED_BATCH_MAX"):
        jobs.put_many_labelled(True, *joined([b""] * (LABELLED_BATCH_MAX + 1)), 1, 0, (b"", b"x", 1, False))


@pytest.mark.parametrize(
    "label",
    [
        None,
        (b"", b"", 1, False),
        ("a", b"", 1, False),
        (b"a", b"x", -1, False),
        (b"a", b"x", 1),
        (b"a" * (LABEL_BYTES_MAX + 1), b"", 1, False),
    ],
)
def test_invalid_label_is_refused(bench: Bench, label: object) -> None:
    jobs = open_queue(bench)
    with pytest.raises(ValueError, match="invalid id or lane"):
        jobs.put_labelled(True, b"item", None, 1, 0, label)
    assert jobs.qsize() == 0


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue"])
@pytest.mark.parametrize("change", ["put", "replace", "cancel", "take", "clear"])
def test_rows_of_a_snapshot_do_not_follow_later_changes(bench: Bench, kind: str, change: str) -> None:
    jobs = open_queue(bench, kind=kind)
    jobs.put(True, b"plain")
    for item in b"a", b"b", b"c", b"d":
        put(jobs, item, item, lane=b"x" if kind == "Queue" else b"")
    expected, rows = list(bench.object("q").dump_rows()), bench.object("q").dump_rows()
    if change in {"put", "replace"}:
        put(
            jobs,
            b"new",
            b"e" if change == "put" else b"a",
            b"x" if change == "replace" and kind == "Queue" else b"",
            replace=True,
        )
    elif change == "cancel":
        jobs.cancel_item(b"a")
    elif change == "take":
        take(jobs, 7, most=2)
    else:
        jobs.clear()
    assert list(rows) == expected


@pytest.mark.no_twins
def test_batch_of_plain_items_is_not_unpacked_in_a_queue_with_ids(bench: Bench, monkeypatch) -> None:
    jobs, items = open_queue(bench), [b"%d" % number for number in range(100)]
    jobs.put_labelled(True, b"later", None, 1, 10**9, (b"a", b"", 1, False))
    monkeypatch.setattr(Run, "__iter__", None)
    jobs.put_many(True, *joined(items), None, 1)
    assert take(jobs, 7, most=60) + take(jobs, 8, most=60) == items
    for block in 7, 8:
        jobs.end_block(block, 0, True)
    assert jobs.state()[2] == 1


def test_stack_has_no_lanes(bench: Bench) -> None:
    with pytest.raises(ValueError, match="invalid id or lane"):
        put(open_queue(bench, kind="LifoQueue"), b"item", lane=b"x")


def test_earlier_version_refuses_labels() -> None:
    jobs = open_queue(bench_of(LABELS_SINCE - 1))
    with pytest.raises(TypeError):
        put(jobs, b"item", b"a")
    steps = [(0, verbs.PUT, b"item", None, 0, (b"a", b"", 1, False))]
    with pytest.raises(ValueError, match="invalid steps"):
        jobs.transact(verbs.pack_step_numbers([jobs.number]), pack_call(steps), b"", False, 1)
    assert jobs.qsize() == 0


def test_failed_items_of_a_private_queue_without_a_limit_last_as_long_as_it(bench: Bench) -> None:
    jobs = open_queue(bench, lifetime=Lifetime.PRIVATE)
    put(jobs, b"item", b"a")
    take(jobs, 7)
    assert jobs.reject_block(7, 0, "no") is not PARKED
    jobs.client.attach("Queue", "q.failed", 0, False, lifetime=Lifetime.PRIVATE).detach()
    assert jobs.item_state(b"a") == "failed"
    jobs.client.close()
    assert (bench.object("q"), bench.object("q.failed")) == (None, None)


def test_transaction_with_too_many_labels_is_refused(bench: Bench) -> None:
    jobs = open_queue(bench)
    steps = [(0, verbs.PUT, b"", None, 0, (b"", b"x", 1, False))] * (verbs.LABELLED_STEPS_MAX + 1)
    with pytest.raises(LimitExceeded, match="LABELLED_STEPS_MAX"):
        jobs.transact(verbs.pack_step_numbers([jobs.number]), pack_call(steps), b"", False, 1)
    assert jobs.qsize() == 0
