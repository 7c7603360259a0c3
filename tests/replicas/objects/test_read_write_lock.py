# SPDX-License-Identifier: Apache-2.0
"""Replicated ReadWriteLock: cases that the simulation does not reach. The simulation tests the order of grants."""

import pytest

from dthreading.errors import LimitExceeded, LockLost
from dthreading.wire.messages import Call, Close, Withdraw
from replicas.machine.core import Machine
from replicas.objects import locks
from tests.replicas.machine.harness import Handle, client_of
from tests.replicas.machine.random_log import check

READS, WRITES = False, True


def test_kind_is_unknown_in_older_machine_version() -> None:
    with pytest.raises(TypeError, match=r"^'ReadWriteLock' is no kind of object that these replicas know$"):
        client_of(2).attach("ReadWriteLock", "x").state()


def test_release_of_another_sessions_hold_raises_lock_lost() -> None:
    ann = client_of()
    fence = ann.attach("ReadWriteLock", "x").acquire(True, 1, WRITES)
    with pytest.raises(LockLost):
        ann.bench.open().attach("ReadWriteLock", "x").release(fence)


def test_holds_per_session_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "HOLDS_MAX", 2)
    ann = client_of()
    lock = ann.attach("ReadWriteLock", "x")
    assert lock.acquire(True, 1, READS) < lock.acquire(True, 2, READS)
    with pytest.raises(LimitExceeded, match="HOLDS_MAX"):
        lock.acquire(True, 3, READS)
    assert ann.bench.open().attach("ReadWriteLock", "x").acquire(False, 1, READS)


def test_reader_is_blocked_by_queued_writer_and_writer_by_holders() -> None:
    ann = client_of()
    lock = ann.attach("ReadWriteLock", "x")
    fences = [lock.acquire(True, thread, READS) for thread in (1, 2)]
    for thread, writes in (3, WRITES), (4, READS), (5, READS):
        lock.parked("acquire", True, thread, writes)
    known = ann.bench.object("x")

    def blockers() -> list[list[int]]:
        return [[thread for _, thread in known.blockers(waiter).threads] for waiter in known.waiting]

    assert blockers() == [[1, 2], [3], [3]]
    for fence in fences:
        lock.release(fence)
    assert blockers() == [[3], [3]]


def locks_of_two_sessions() -> tuple[Handle, Handle]:
    ann = client_of()
    return ann.attach("ReadWriteLock", "x"), ann.bench.open().attach("ReadWriteLock", "x")


@pytest.mark.parametrize(
    ("held", "thread", "wanted", "is_granted"),
    [(WRITES, 1, READS, True), (WRITES, 1, WRITES, True), (READS, 1, READS, True), (READS, 1, WRITES, False),
     (READS, 2, READS, False), (WRITES, 2, READS, False)],
)  # fmt: skip
def test_only_a_thread_that_is_inside_passes_a_waiting_writer(
    held: bool, thread: int, wanted: bool, is_granted: bool
) -> None:
    lock, other = locks_of_two_sessions()
    lock.acquire(True, 1, held)
    other.parked("acquire", True, 1, WRITES)
    assert bool(lock.acquire(False, thread, wanted)) == is_granted


@pytest.mark.parametrize("undo", [False, True], ids=["timeout", "interrupt"])
def test_readers_go_on_when_the_writer_ahead_of_them_gives_up(undo: bool) -> None:
    lock, other = locks_of_two_sessions()
    lock.acquire(True, 1, READS)
    writer = other.parked("acquire", True, 1, WRITES)
    reader = lock.parked("acquire", True, 2, READS)
    other.client.bench.do(Withdraw(other.client.id, *writer.call, undo))
    assert not reader.waits
    assert lock.state() == (2, 0)


@pytest.mark.parametrize("ending", ["undo", "close"])
def test_restored_hold_of_a_writer_ends_with_its_call_or_session(ending: str) -> None:
    lock, other = locks_of_two_sessions()
    ann, bench = lock.client, lock.client.bench
    lock.acquire(True, 1, WRITES)
    reader = other.parked("acquire", True, 1, READS)
    bench.machine = Machine.restore([bench.machine.dump()])
    assert other.state() == (0, 1)
    bench.do(Withdraw(ann.id, *ann.last, undo=True) if ending == "undo" else Close(ann.id))
    assert not reader.waits
    assert other.state() == (1, 0)


def test_undo_of_a_hold_that_is_released_changes_nothing() -> None:
    lock, _ = locks_of_two_sessions()
    fence, granted = lock.acquire(True, 1, READS), lock.client.last
    lock.acquire(True, 2, READS)
    lock.release(fence)
    with pytest.raises(RuntimeError):
        lock.client.withdraw(granted, undo=True)
    assert lock.state() == (1, 0)


def test_operator_sees_each_hold_and_releases_only_those_that_were_shown() -> None:
    lock, other = locks_of_two_sessions()
    ann, known = lock.client, lock.client.bench.object("x")
    fence = lock.acquire(True, 1, READS)
    assert list(known.shown_holders()) == [
        {"session": ann.id, "fence": fence, "thread": 1, "operation": "ReadWriteLock.reader"}
    ]
    assert known.summary() == {"fence": fence}
    other.acquire(True, 1, READS)
    other.parked("acquire", True, 2, WRITES)
    assert [known.title(waiter) for waiter in known.waiting] == ["ReadWriteLock.writer.acquire"]
    assert known.releases(fence) == [(ann.id, fence, "release", (fence,))]


def test_session_that_has_released_its_holds_ends_without_effect() -> None:
    ann = client_of()
    lock, other = ann.attach("ReadWriteLock", "x"), ann.bench.open().attach("ReadWriteLock", "x")
    lock.release(lock.acquire(True, 1, WRITES))
    other.acquire(True, 1, READS)
    check(ann.bench.machine)
    ann.close()
    assert other.state() == (1, 0)


def test_lock_without_attachments_lasts_as_long_as_its_holds() -> None:
    ann = client_of()
    lock = ann.attach("ReadWriteLock", "x")
    lock.acquire(True, 1, WRITES)
    lock.detach()
    assert ann.bench.object("x").holders() == (ann.id,)
    ann.close()
    assert ann.bench.object("x") is None


def test_leader_does_not_delay_an_acquire_of_a_free_lock() -> None:
    lock, _ = locks_of_two_sessions()
    call = Call(lock.client.id, 0, 1, lock.number, "acquire", (True, 1, READS), False)
    assert not lock.client.bench.machine.would_park(call)
