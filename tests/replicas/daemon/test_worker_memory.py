# SPDX-License-Identifier: Apache-2.0
"""When the memory of a worker is checked, and when its call is ended."""

from types import SimpleNamespace

import pytest

from replicas.daemon import class_workers
from replicas.daemon.class_workers import CHECK_S_MAX, IDLE_S, MARGIN_MB, MemoryWatch
from tests.replicas.daemon.harness import ManualLoop

PID = -1
REPLICA_MB = 30


class FakeWorker:
    """A watched worker whose memory and activity the test sets."""

    def __init__(self, loop: ManualLoop, monkeypatch: pytest.MonkeyPatch, limit_mb: int | None) -> None:
        self.loop, self.limit_mb = loop, limit_mb
        self.mb, self.reads = 20, 0
        self.is_starting = self.is_running = self.is_ended = False
        monkeypatch.setattr(class_workers, "killing_limit_mb", lambda: self.limit_mb)
        monkeypatch.setattr(class_workers, "used_mb", self._used_mb)
        monkeypatch.setattr(class_workers, "may_end_calls", lambda: True)
        self.watch = MemoryWatch(loop, PID, lambda: self, lambda: setattr(self, "is_ended", True), list)

    def _used_mb(self, pid: int) -> int:
        self.reads += 1
        return self.mb if pid == PID else REPLICA_MB

    def run(self, *, up_to_mb: int) -> None:
        self.watch.start()
        self.is_starting, self.is_running, self.mb = False, True, up_to_mb
        self.loop.advance(CHECK_S_MAX)


def test_call_is_ended_within_the_margin(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = FakeWorker(loop, monkeypatch, 400)
    worker.run(up_to_mb=400 - REPLICA_MB - MARGIN_MB)
    for _ in range(10):
        loop.advance(CHECK_S_MAX)
    assert not worker.is_ended
    worker.mb += 1
    loop.advance(CHECK_S_MAX)
    assert worker.is_ended


def test_limit_that_is_set_later_is_noticed(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = FakeWorker(loop, monkeypatch, None)
    worker.run(up_to_mb=20)
    worker.limit_mb = 400
    worker.run(up_to_mb=390)
    assert worker.is_ended


def test_call_that_may_not_be_ended_gets_one_warning(
    loop: ManualLoop, monkeypatch: pytest.MonkeyPatch, logged: list[str]
) -> None:
    worker = FakeWorker(loop, monkeypatch, 400)
    monkeypatch.setattr(class_workers, "may_end_calls", lambda: False)
    worker.run(up_to_mb=360)
    worker.run(up_to_mb=369)
    assert not worker.is_ended
    assert logged == ["WARNING a method has nearly filled the memory limit of 400 MiB, and may be killed"]


def test_small_call_in_small_container_goes_on(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = FakeWorker(loop, monkeypatch, 64)
    worker.is_starting, worker.mb = True, 0
    worker.watch.start()
    worker.mb = 20
    loop.advance(CHECK_S_MAX)
    worker.run(up_to_mb=23)
    assert not worker.is_ended
    worker.run(up_to_mb=30)
    assert worker.is_ended


@pytest.mark.parametrize("limit_mb", [800, None])
def test_raised_limit_is_noticed(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch, limit_mb: int | None) -> None:
    worker = FakeWorker(loop, monkeypatch, 400)
    worker.limit_mb = limit_mb
    worker.run(up_to_mb=600)
    assert not worker.is_ended


def test_idle_worker_is_not_polled_until_its_next_call(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = FakeWorker(loop, monkeypatch, 400)
    worker.run(up_to_mb=100)
    worker.is_running = False
    loop.advance(IDLE_S)
    worker.reads = 0
    loop.advance(60)
    assert not worker.reads
    worker.run(up_to_mb=390)
    assert worker.is_ended


def test_worker_without_limit_is_never_polled(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch) -> None:
    worker = FakeWorker(loop, monkeypatch, None)
    worker.run(up_to_mb=600)
    assert not worker.reads


@pytest.mark.parametrize(("other_mb", "other_runs"), [(100, True), (100, False), (300, False)])
def test_all_workers_count_and_the_call_that_has_grown_most_is_ended(
    loop: ManualLoop, monkeypatch: pytest.MonkeyPatch, other_mb: int, other_runs: bool
) -> None:
    other, greedy = -1, -2
    used = {other: 20, greedy: 20}
    monkeypatch.setattr(class_workers, "killing_limit_mb", lambda: 400)
    monkeypatch.setattr(class_workers, "may_end_calls", lambda: True)
    monkeypatch.setattr(class_workers, "used_mb", lambda pid: used.get(pid, REPLICA_MB))
    ended: list[int] = []
    watches: list[MemoryWatch] = []

    def watch(pid: int, *, is_running: bool) -> None:
        activity = SimpleNamespace(is_starting=False, is_running=is_running)
        watches.append(MemoryWatch(loop, pid, lambda: activity, lambda: ended.append(pid), lambda: watches))
        watches[-1].start()

    watch(other, is_running=other_runs)
    watch(greedy, is_running=True)
    used.update({other: other_mb, greedy: 400 - REPLICA_MB - MARGIN_MB - other_mb})
    loop.advance(CHECK_S_MAX)
    assert not ended
    used[greedy] += 1
    loop.advance(CHECK_S_MAX)
    assert ended == [greedy]
