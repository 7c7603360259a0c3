# SPDX-License-Identifier: Apache-2.0
"""Batches are written in order, one at a time, and dependent messages are sent only after the sync."""

import asyncio
import math
import threading
from collections.abc import Callable, Sequence
from types import SimpleNamespace

import pytest

from replicas.daemon.disk import log_writer
from replicas.daemon.disk.log_writer import LogWriter
from replicas.storage.files import StorageFailed


class Disk:
    """Records what was synced; holds every sync while `gate` is closed."""

    def __init__(self) -> None:
        self.durable: list[list[int]] = []
        self.gate = threading.Event()
        self.gate.set()
        self.entered = threading.Semaphore(0)
        self.inside = 0
        self.error: StorageFailed | None = None

    def sync(self, records: Sequence[int] = ()) -> None:
        self.inside += 1
        assert self.inside == 1, "two syncs in flight"
        self.entered.release()
        assert self.gate.wait(10)
        self.inside -= 1
        if self.error is not None:
            raise self.error
        self.durable.append(list(records))


class Bench:
    def __init__(self, disk: Disk | None, *, slow: bool = False, leads: bool = False) -> None:
        self.disk = disk
        self.synced: list[tuple[int, list]] = []
        self.failures: list[StorageFailed] = []
        self.changed = asyncio.Event()
        self.writer = LogWriter(disk, asyncio.get_running_loop(), self._synced, self._failed, lambda: leads)
        if slow:
            self.writer.slow_until_s = math.inf

    def _synced(self, batch: int, messages: list) -> None:
        self.synced.append((batch, messages))
        self.changed.set()

    def _failed(self, error: StorageFailed) -> None:
        self.failures.append(error)
        self.changed.set()

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self.changed.clear()
            await asyncio.wait_for(self.changed.wait(), 10)


def test_batches_added_during_sync_are_written_together() -> None:
    async def scenario() -> None:
        disk = Disk()
        bench = Bench(disk, slow=True)
        disk.gate.clear()
        bench.writer.add(1, [1], [(2, "a")])
        assert not bench.writer.flush()
        bench.writer.add(2, [2], [(2, "b")])
        bench.writer.add(3, [3, 4], [(3, "c")])
        assert not bench.writer.flush()
        assert bench.synced == []
        disk.gate.set()
        await bench.until(lambda: len(bench.synced) == 1)
        assert bench.synced == [(1, [(2, "a")])]
        assert not bench.writer.idle
        bench.writer.flush()
        await bench.until(lambda: len(bench.synced) == 2)
        assert bench.synced[1] == (3, [(2, "b"), (3, "c")])
        assert disk.durable == [[1], [2, 3, 4]]
        assert bench.writer.idle
        bench.writer.close()

    asyncio.run(scenario())


def test_message_without_records_waits_for_earlier_batches() -> None:
    """A repeated acknowledgement may cover entries that are not synced yet."""

    async def scenario() -> None:
        disk = Disk()
        bench = Bench(disk, slow=True)
        disk.gate.clear()
        bench.writer.add(1, [1], [])
        bench.writer.flush()
        bench.writer.add(0, [], [(2, "late")])
        assert not bench.writer.flush()
        assert bench.synced == []
        disk.gate.set()
        await bench.until(lambda: len(bench.synced) == 1)
        assert bench.writer.flush()
        assert bench.synced[1] == (0, [(2, "late")])
        bench.writer.close()

    asyncio.run(scenario())


def test_slow_sync_moves_writes_to_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """A loop that waits for the disk answers no heartbeat, so it writes only while the disk is fast."""
    monkeypatch.setattr(log_writer, "SLOW_S", -1.0)
    monkeypatch.setattr(log_writer, "LEADER_SLOW_S", -1.0)
    monkeypatch.setattr(log_writer, "SLOW_FOR_S", math.inf)

    async def scenario() -> None:
        disk = Disk()
        bench = Bench(disk)
        bench.writer.add(1, [1], [])
        assert bench.writer.flush(), "fast so far: written before the return"
        bench.writer.add(2, [2], [])
        assert not bench.writer.flush(), "every sync counts as slow here"
        await bench.until(lambda: len(bench.synced) == 2)
        bench.writer.close()

    asyncio.run(scenario())


def test_time_on_writer_thread_grows_with_sync_duration(monkeypatch: pytest.MonkeyPatch) -> None:
    """A disk that hangs occasionally must not delay heartbeats twice, and a brief delay should cost little."""

    async def scenario() -> None:
        bench = Bench(Disk())
        for took_s, penalty_s in ((0.001, None), (0.011, 0.121), (0.1, 10.0), (1.0, 1000.0)):
            bench.writer.slow_until_s = 0.0
            times = iter([10.0, 10.0 + took_s])
            monkeypatch.setattr(bench.writer, "_loop", SimpleNamespace(time=lambda times=times: next(times)))
            bench.writer.add(bench.writer._number + 1, [1], [])
            assert bench.writer.flush()
            until_s = 0.0 if penalty_s is None else 10.0 + took_s + penalty_s
            assert bench.writer.slow_until_s == pytest.approx(until_s)

    asyncio.run(scenario())


@pytest.mark.parametrize("here", [True, False])
def test_failed_sync_stops_writes_and_messages(here: bool) -> None:
    async def scenario() -> None:
        disk = Disk()
        disk.error = StorageFailed("the disk is gone")
        bench = Bench(disk, slow=not here)
        bench.writer.add(1, [1], [(2, "a")])
        assert not bench.writer.flush()
        await bench.until(lambda: bool(bench.failures))
        bench.writer.add(2, [2], [(2, "b")])
        assert not bench.writer.flush()
        assert bench.synced == []
        assert disk.durable == []
        bench.writer.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("here", [True, False])
def test_unexpected_write_error_stops_replica(here: bool) -> None:
    """If the thread died silently, the leader would keep sending heartbeats and never write again."""

    async def scenario() -> None:
        heard: list[BaseException] = []
        disk = Disk()
        bench = Bench(disk, slow=not here)

        def handle(_: object, context: dict) -> None:
            heard.append(context["exception"])
            bench.changed.set()

        loop = asyncio.get_running_loop()
        loop.set_exception_handler(handle)
        disk.inside = 1  # so that the next one is a second sync in flight, which is asserted
        bench.writer.add(1, [1], [(2, "a")])
        loop.call_soon(bench.writer.flush)
        await bench.until(lambda: bool(heard))
        assert "two syncs in flight" in repr(heard[0]) + repr(heard[0].__cause__)
        assert not isinstance(heard[0], OSError), "an OSError would be taken for one connection's error"
        assert bench.synced == []
        assert bench.writer.broken or here
        bench.writer.close()

    asyncio.run(scenario())


def test_memory_only_batch_is_durable_immediately() -> None:
    async def scenario() -> None:
        bench = Bench(None)
        bench.writer.add(1, [1], [(2, "a")])
        assert bench.writer.flush()
        assert bench.synced == [(1, [(2, "a")])]

    asyncio.run(scenario())


def sync_in_loop(bench: Bench, began_s: float, took_s: float) -> None:
    """Writes a batch whose sync seems to take that long, and checks that the loop has written it."""
    bench.writer._loop = SimpleNamespace(time=iter([began_s, began_s + took_s]).__next__)
    bench.writer.add(1, [1], [])
    assert bench.writer.flush()


@pytest.mark.parametrize("leads", [True, False])
def test_only_a_leader_moves_to_the_thread_after_many_syncs_of_a_millisecond(leads: bool) -> None:
    """One quick sync starts the count again, so the delays of a busy machine do not add up."""

    async def scenario() -> None:
        bench = Bench(Disk(), leads=leads)
        too_few = [0.001] * (log_writer.LEADER_SYNCS - 1)
        for took_s in [*too_few, 0.0001, *too_few, 0.001]:
            assert bench.writer.slow_until_s == 0
            sync_in_loop(bench, 10.0, took_s)
        assert bench.writer.slow_until_s == pytest.approx(10.001 + log_writer.LEADER_SLOW_FOR_S if leads else 0)

    asyncio.run(scenario())


@pytest.mark.parametrize(("took_s", "stays_on_thread"), [(0.001, True), (0.0001, False)])
def test_one_sync_in_the_loop_decides_whether_a_leader_stays_on_the_thread(
    took_s: float, stays_on_thread: bool
) -> None:
    async def scenario() -> None:
        bench = Bench(Disk(), leads=True)
        for _ in range(log_writer.LEADER_SYNCS):
            sync_in_loop(bench, 10.0, 0.001)
        sync_in_loop(bench, 20.0, took_s)
        assert (bench.writer.slow_until_s > 20.0) == stays_on_thread

    asyncio.run(scenario())


def test_disk_hangs_only_while_one_sync_lasts_long() -> None:
    async def scenario() -> None:
        disk = Disk()
        bench = Bench(disk, slow=True)
        now_s = 100.0
        call_soon = asyncio.get_running_loop().call_soon_threadsafe
        bench.writer._loop = SimpleNamespace(time=lambda: now_s, call_soon_threadsafe=call_soon)
        disk.gate.clear()
        bench.writer.add(1, [1], [])
        bench.writer.flush()
        now_s += log_writer.HANGS_S
        assert not bench.writer.hangs
        now_s += 1
        assert bench.writer.hangs
        disk.gate.set()
        await bench.until(lambda: bench.writer.idle)
        assert not bench.writer.hangs
        bench.writer.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(("last_sync_s", "is_reported"), [(0.001, True), (0.1, False)])
def test_hang_is_reported_once_if_only_a_leader_would_use_the_thread(last_sync_s: float, is_reported: bool) -> None:
    async def scenario() -> None:
        disk = Disk()
        bench = Bench(disk, leads=True)
        for took_s in [*[0.001] * log_writer.LEADER_SYNCS, last_sync_s]:
            bench.writer.slow_until_s = 0
            sync_in_loop(bench, 10.0, took_s)
        now_s = 10.5
        call_soon = asyncio.get_running_loop().call_soon_threadsafe
        bench.writer._loop = SimpleNamespace(time=lambda: now_s, call_soon_threadsafe=call_soon)
        disk.gate.clear()
        bench.writer.add(1, [1], [])
        assert not bench.writer.flush()
        assert not bench.writer.take_leader_hang()
        now_s += log_writer.HANGS_S + 1
        assert bench.writer.take_leader_hang() == is_reported
        assert not bench.writer.take_leader_hang()
        disk.gate.set()
        await bench.until(lambda: bench.writer.idle)
        bench.writer.close()

    asyncio.run(scenario())


def test_sync_on_the_thread_is_timed() -> None:
    async def scenario() -> None:
        bench = Bench(Disk(), slow=True)
        bench.writer.add(1, [1], [])
        bench.writer.flush()
        await bench.until(lambda: bench.synced)
        bench.writer.close()
        assert sum(bench.writer.took.counts) == 1

    asyncio.run(scenario())
