# SPDX-License-Identifier: Apache-2.0
"""An item that keeps failing keeps its priority, or gets it back if an earlier version has sent it to the tail."""

import pytest

from dthreading.wire.identifiers import EDITS, next_handle
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES
from dthreading.wire.messages import Attach
from dthreading.wire.versions import BACKOFF_SINCE
from replicas.migration.versions import KEPT_PRIORITIES_SINCE
from replicas.objects.clock import WORK_AT_ONCE
from replicas.objects.machine_limits import Limits
from replicas.objects.queues.contents import SORTED_WEIGHT, ReadyItems
from replicas.objects.queues.entries import UNKNOWN_PRIORITY, QueueEntry
from replicas.objects.queues.sorted_store import Sorted
from replicas.paxos.values import Configuration, EntryKind, encode_configuration
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.objects.queues.test_delays import BLOCK, SECOND, THREAD, advance, take

FORMER_VERSION = KEPT_PRIORITIES_SINCE - 1


def queue_after_failures(bench: Bench, retry_delay: float | None, urgent: int = 1) -> Handle:
    """A queue whose items "u" have failed three times. They are ready, and so is the later item "z"."""
    jobs = bench.open().attach("PriorityQueue", "q", 0, False, None, retry_delay)
    jobs.put_many(False, *joined([b"u"] * urgent), (0,) * urgent, THREAD)
    for _ in range(BACKOFF_FAILURES):
        jobs.get_many(False, THREAD, urgent, BLOCK)
        jobs.end_block(BLOCK, 0, False)
        while bench.machine.clock.alarms.due:
            advance(bench, 10 * SECOND)
    jobs.put(False, b"z", 5)
    return jobs


def upgrade(bench: Bench, version: int = KEPT_PRIORITIES_SINCE) -> None:
    settings = Limits(machine_version=version).to_settings()
    bench.apply(encode_configuration(Configuration("c", 0, (), settings)), EntryKind.CONFIGURATION)


def order(jobs: Handle) -> str:
    return b"".join(item for item, _, _ in jobs.peek(0, 99)).decode()


@pytest.mark.parametrize(
    ("version", "retry_delay", "expected"),
    [
        (BACKOFF_SINCE, None, "uz"),
        (BACKOFF_SINCE, 0.0, "uz"),
        (BACKOFF_SINCE - 1, None, "zu"),
        (KEPT_PRIORITIES_SINCE, 1.0, "uz"),
        (KEPT_PRIORITIES_SINCE, None, "zu"),
        (FORMER_VERSION, 1.0, "zu"),
    ],
)
def test_place_after_three_failures(version: int, retry_delay: float | None, expected: str) -> None:
    bench = bench_of(version)
    jobs = queue_after_failures(bench, retry_delay)
    advance(bench)
    assert order(jobs) == expected


def test_upgrade_gives_items_at_the_tail_their_priorities() -> None:
    bench = bench_of(FORMER_VERSION)
    jobs = queue_after_failures(bench, 1.0)
    upgrade(bench)
    advance(bench)
    assert take(jobs, BLOCK) == "uz"


def test_upgrade_to_backoffs_gives_items_their_priorities_without_a_retry_delay() -> None:
    bench = bench_of(BACKOFF_SINCE - 1)
    jobs = queue_after_failures(bench, None)
    upgrade(bench, BACKOFF_SINCE)
    advance(bench)
    assert take(jobs, BLOCK) == "uz"


def test_upgrade_leaves_a_queue_without_retry_delay_alone() -> None:
    bench = bench_of(FORMER_VERSION)
    jobs = queue_after_failures(bench, None)
    upgrade(bench)
    assert not bench.machine.clock.alarms.due
    assert order(jobs) == "zu"


def test_new_retry_delay_gives_items_at_the_tail_their_priorities() -> None:
    bench = bench_of(BACKOFF_SINCE - 1)
    jobs = queue_after_failures(bench, None)
    new = Handle(bench.open(), next_handle(0, EDITS))
    bench.do(Attach(new.client.id, new.number, "n", "q", "PriorityQueue", (0, False, None, 1.0), 0, True))
    assert new.get(False) == b"z"
    jobs.put(False, b"z", 5)
    advance(bench)
    assert order(jobs) == "uz"


def test_long_tail_is_promoted_in_parts() -> None:
    part = WORK_AT_ONCE // SORTED_WEIGHT
    bench = bench_of(FORMER_VERSION)
    queue_after_failures(bench, 1.0, urgent=2 * part + 1)
    upgrade(bench)
    for left in part + 1, 1, 0, 0:
        advance(bench)
        assert bench.object("q").contents.ready.postponed.size == left
    assert not bench.machine.clock.alarms.due


def test_item_that_cannot_be_compared_stays_at_the_tail() -> None:
    bench = bench_of(FORMER_VERSION)
    jobs = queue_after_failures(bench, 1.0)
    assert take(jobs) == "z"
    jobs.put(False, b"t", "text")
    upgrade(bench)
    advance(bench)
    assert order(jobs) == "tu"
    assert not bench.machine.clock.alarms.due


def test_snapshot_in_progress_does_not_get_the_alarm_of_a_later_upgrade() -> None:
    """A replica that loads it would differ from the others until it has applied the upgrade."""
    bench = bench_of(FORMER_VERSION)
    queue_after_failures(bench, 1.0)
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    upgrade(bench)
    assert b"".join(iter(lambda: writer.step(1000), b"")) == before


def test_promotion_keeps_the_items_that_stay_at_the_tail() -> None:
    bench = bench_of(FORMER_VERSION)
    jobs = queue_after_failures(bench, 1.0)
    jobs.put_later(False, b"t", "text", THREAD, 1)  # it cannot be compared, and so goes to the tail
    for _ in range(2):
        advance(bench, 1)
    upgrade(bench)
    advance(bench)
    assert order(jobs) == "uzt"


def test_item_without_a_known_priority_is_not_promoted() -> None:
    """In an empty store it could be compared, but no later item could be compared with it."""
    ready = ReadyItems(Sorted())
    ready.add_to_tail([QueueEntry(UNKNOWN_PRIORITY, 1, b"item")])
    assert not ready.promote(9, lambda _: True)


def test_only_eligible_items_are_promoted() -> None:
    ready, entries = ReadyItems(Sorted()), [QueueEntry(serial, serial, b"item") for serial in (1, 2)]
    ready.add_to_tail(entries)
    assert ready.promote(9, lambda entry: entry.serial == 2)
    assert ready.peek(9) == entries[::-1]


def test_sorted_insertion_counts_as_more_work() -> None:
    assert ReadyItems(Sorted()).items_for(2 * SORTED_WEIGHT) == 2
