# SPDX-License-Identifier: Apache-2.0
"""Private conditions: no notification is lost or duplicated while they and their lock migrate to the group."""

import copy
import pickle
import random
import signal
import threading
import time

import pytest

import dthreading
from dthreading._client.forking import hooks
from dthreading._client.locks import private_condition
from tests.internals import implementation_of, is_local, raw_read, share_now
from tests.tracing import local_files, signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names")

MOVING = local_files("locks/private", "locks/private_condition")
WAIT_S = 60
OVER = {
    "its own": dthreading.Condition,
    "a Lock": lambda: dthreading.Condition(dthreading.Lock()),
    "an RLock": lambda: dthreading.Condition(dthreading.RLock()),
}


@pytest.fixture(params=OVER.values(), ids=OVER)
def condition(request):
    """A private condition over each kind of lock."""
    return request.param()


def until(true):
    """Polls until the predicate holds."""
    for _ in range(WAIT_S * 10_000):
        if true():
            return
        time.sleep(1e-4)
    raise AssertionError("it never was")


class Waiting:
    """Threads that wait for one condition, in order, and the result of each wait."""

    def __init__(self, background, condition, count, timeout=None):
        self.results = []
        self.threads = []
        self._condition = condition
        for number in range(count):
            self.threads.append(background(self._wait, number, timeout))
            until(lambda number=number: len(implementation_of(condition).waiters) == number + 1)

    def _wait(self, number, timeout):
        with self._condition:
            notified = self._condition.wait(timeout)
            self.results.append((number, notified))

    def end(self):
        for thread in self.threads:
            thread.result()
        assert not self._condition.locked()
        return self.results


def test_private_condition_sends_no_requests(condition, late_group, background):
    waiting = Waiting(background, condition, 3)
    with condition:
        condition.notify()
    until(lambda: waiting.results == [(0, True)])
    with condition:
        condition.notify_all()
    assert sorted(waiting.end()) == [(0, True), (1, True), (2, True)]
    for use in (condition.wait, condition.notify):
        with pytest.raises(RuntimeError, match="on un-acquired lock"):
            use()
    assert is_local(condition)
    assert not late_group.own.session


def test_notify_skips_timed_out_waiter(condition, background):
    """That waiter is already reacquiring the lock, and would report a timeout although it used up the notification."""
    waiting = Waiting(background, condition, 2, WAIT_S)
    with condition:
        late = implementation_of(condition).waiters[0]
        late.until = 0.0
        private_condition.wake_all([late])
        until(lambda: len(implementation_of(condition).waiters) == 1)
        condition.notify()
    assert sorted(waiting.end()) == [(0, False), (1, True)]


def test_wait_times_out_after_slow_signal_handler(condition, background):
    def helper():
        until(lambda: implementation_of(condition).waiters)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, lambda *_: time.sleep(1.1))
    try:
        with condition:
            thread = background(helper)
            assert condition.wait(1.0) is False  # time enough for the helper to see it
        thread.result()
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("inside", ["nobody", "the sharer", "another"])
def test_waiters_are_notified_after_migration(condition, inside, late_group, background):
    """They are notified in order through a copy, and each gets the lock back at its former depth."""
    waiting = Waiting(background, condition, 3)
    go, came = threading.Event(), threading.Event()

    def hold():
        with condition:
            came.set()
            go.wait(WAIT_S)
            assert condition.locked()

    if inside == "another":
        holder = background(hold)
        came.wait(WAIT_S)
    if inside == "the sharer":
        with condition:
            copied = copy.copy(condition)
            assert copied.locked()
    else:
        copied = pickle.loads(pickle.dumps(condition))
    go.set()
    if inside == "another":
        holder.result()
    assert not is_local(condition)
    assert not is_local(condition._lock)
    assert raw_read(copied, "waiters") == 3
    with copied:
        copied.notify()
    until(lambda: waiting.results)
    with copied:
        copied.notify_all()
    assert waiting.end() == [(0, True), (1, True), (2, True)]


def test_wait_keeps_timeout_and_depth_across_migration(late_group, background):
    condition, depths = dthreading.Condition(), []

    def wait():
        with condition, condition, condition:
            assert condition.wait(0.2) is False
            depths.append(condition._recursion_count())

    waiter = background(wait)
    until(lambda: implementation_of(condition).waiters)
    copied = copy.copy(condition)
    waiter.result()
    assert depths == [3]
    assert raw_read(copied, "waiters") == 0
    assert not copied.locked()


def test_conditions_of_one_lock_migrate_together(late_group, background):
    lock = dthreading.Lock()
    full, empty = dthreading.Condition(lock), dthreading.Condition(lock)
    for_full, for_empty = Waiting(background, full, 1), Waiting(background, empty, 1)
    assert lock.fence is None
    assert not any(map(is_local, (lock, full, empty)))
    with empty:
        empty.notify()
    assert for_empty.end() == [(0, True)]
    assert not for_full.results
    with full:
        full.notify()
    assert for_full.end() == [(0, True)]
    assert not is_local(dthreading.Condition(lock))


def test_fork_shares_condition_only_with_waiters(late_group, background):
    """Without waiters, parent and child only agree on its name."""
    idle, busy = dthreading.Condition(), dthreading.Condition()
    waiting = Waiting(background, busy, 1)
    hooks._before_fork()
    assert is_local(idle)
    assert not is_local(busy)
    with busy:
        busy.notify()
    assert waiting.end() == [(0, True)]
    with idle:
        idle.notify()
        assert idle.wait(0.001) is False
    assert not is_local(idle)
    assert copy.copy(idle).name == idle.name


def test_signal_handler_can_share_condition_during_wait(condition, late_group, background):
    """The wait continues in the group. The handler is refused before the wait has begun, and a signal that arrives as
    the thread falls asleep is handled only when it wakes, so the signal is repeated until it has worked.
    """
    copies = []

    def handler(*_):
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        try:
            copies.append(copy.copy(condition))
        except RuntimeError:
            signal.signal(signal.SIGUSR1, handler)

    def shared():
        if not copies:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return copies

    def helper():
        until(lambda: implementation_of(condition).waiters)
        until(shared)
        with copies[0]:
            copies[0].notify()

    before = signal.signal(signal.SIGUSR1, handler)
    try:
        thread = background(helper)
        with condition:
            assert condition.wait(WAIT_S)
        thread.result()
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_sharing_from_signal_handler_during_notify_raises(condition, late_group):
    """Sharing would wait for the interrupted call of the same thread."""
    with (
        implementation_of(condition._lock).conditions.mutex,
        pytest.raises(RuntimeError, match="while one of its own methods is running"),
    ):
        copy.copy(condition)
    assert is_local(condition)
    assert not is_local(copy.copy(condition))


def test_naming_lock_with_condition_waiters_raises(late_group, background):
    """Another process may hold the lock of that name, and the waiter would have to wait for that first."""
    lock = dthreading.Lock()
    condition = dthreading.Condition(lock)
    waiting = Waiting(background, condition, 1)
    with pytest.raises(RuntimeError, match="cannot get a name now"):
        dthreading.Condition(lock, name="orders")
    assert is_local(lock)
    with condition:
        condition.notify()
    assert waiting.end() == [(0, True)]
    assert dthreading.Condition(lock, name="orders").name == "orders"


@pytest.mark.parametrize("held", [False, True])
@pytest.mark.deep
def test_migration_interrupted_at_any_line_keeps_waiters(condition, held, late_group, background):
    """Each waiter is notified once, whether it waits locally or in the group by then."""
    lock = type(condition._lock)
    step, place = 0, "somewhere"
    while place:
        step += 1
        moving = dthreading.Condition(lock())
        waiting = Waiting(background, moving, 2)
        if held:
            moving.acquire()
        place = signalled_at(step, lambda moving=moving: share_now(moving), MOVING)
        if held:
            moving.release()
        copied = copy.copy(moving)
        with moving:
            moving.notify()
        until(lambda waiting=waiting: waiting.results)
        with copied:
            assert raw_read(copied, "waiters") == 1, place
            copied.notify()
        assert waiting.end() == [(0, True), (1, True)], place
    assert step > 30


@pytest.mark.parametrize("moves", [False, True])
def test_wait_interrupted_at_any_line_keeps_lock_and_notification(condition, moves, late_group, background):
    """The lock is held when the interrupt is raised, so that the end of `with` can release it."""
    lock = type(condition._lock)
    step, place = 0, "somewhere"
    while place:
        step += 1
        interrupted = dthreading.Condition(lock())
        outcome = []

        def wait(interrupted=interrupted, outcome=outcome, step=step):
            with interrupted:
                outcome.append(signalled_at(step, lambda: outcome.append(interrupted.wait()), MOVING))

        waiter = background(wait)
        until(lambda interrupted=interrupted, outcome=outcome: implementation_of(interrupted).waiters or outcome)
        waiting = Waiting(background, interrupted, 0)
        if not outcome:
            waiting.threads.append(background(waiting._wait, 1, None))
            second = waiting.threads[0].ident
            until(
                lambda line=implementation_of(interrupted).waiters, second=second: any(
                    one.ident == second for one in line.copy()
                )
            )
        other = copy.copy(interrupted) if moves else interrupted
        with other:
            other.notify()
        waiter.result()
        place = outcome[-1]
        if outcome[0] is True and len(outcome) == 2 and waiting.threads:
            with other:
                other.notify()
        assert all(notified for _, notified in waiting.end()), place
    assert step > 10


def test_notify_interrupted_at_any_line_allows_next_notify(condition, late_group, background):
    """The interrupted call has woken either its waiter or none."""
    lock = type(condition._lock)
    step, place = 0, "somewhere"
    while place:
        step += 1
        interrupted = dthreading.Condition(lock())
        waiting = Waiting(background, interrupted, 3)
        with interrupted:
            place = signalled_at(step, lambda interrupted=interrupted: interrupted.notify(2), MOVING)
            assert len(implementation_of(interrupted).waiters) in {1, 3}, place
        copy.copy(interrupted)
        with interrupted:
            interrupted.notify_all()
        assert sorted(waiting.end()) == [(0, True), (1, True), (2, True)], place
    assert step > 5


@pytest.mark.usefixtures("late_group", "_frequent_thread_switches")
@pytest.mark.parametrize("kind", [dthreading.Lock, dthreading.RLock])
def test_bounded_buffer_delivers_each_item_once_across_migration(kind, background):
    """The textbook's buffer has two conditions over one lock, plain `notify`, and no timeouts that would hide a lost
    wake-up.
    """
    each = 10
    for _ in range(40):
        lock, items, got = kind(), [], []
        not_empty, not_full = dthreading.Condition(lock), dthreading.Condition(lock)

        def put(name, not_empty, not_full, items=items):
            for number in range(each):
                with not_full:
                    while len(items) >= 2:
                        assert not_full.wait()
                    items.append((name, number))
                    not_empty.notify()

        def get(not_empty, not_full, items=items, got=got):
            for _ in range(each):
                with not_empty:
                    while not items:
                        assert not_empty.wait(random.choice((None, WAIT_S)))
                    got.append(items.pop(0))
                    not_full.notify()

        threads = [background(put, name, not_empty, not_full) for name in "ab"]
        threads += [background(get, not_empty, not_full) for _ in range(3)]
        time.sleep(random.uniform(0, 2e-3))
        with lock if random.random() < 0.3 else threading.Lock():
            copies = copy.copy(not_empty), copy.copy(not_full)
        threads.append(background(put, "c", *copies))
        for thread in threads:
            thread.result()
        assert sorted(got) == [(name, number) for name in "abc" for number in range(each)]
