# SPDX-License-Identifier: Apache-2.0
"""Shared Semaphore, Event and Barrier on an in-process group."""

import pickle
import sys
import threading
from decimal import Decimal
from fractions import Fraction
from unittest.mock import Mock

import pytest

import dthreading
from dthreading._client.session.calls import ACQUIRE, Target
from dthreading._client.transport import runtime
from dthreading.errors import GroupUnreachable, LockLost, OutcomeUnknown
from tests.internals import implementation_of, raw_read, taken_record, target_of
from tests.tracing import interrupted_at

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


def outcome(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except Exception as error:
        return type(error), str(error)


# --- Semaphore ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
@pytest.mark.parametrize(
    "use",
    [
        lambda s: s.acquire(False, 1),
        lambda s: s.acquire(timeout=-1),
        lambda s: (s.acquire(), s.acquire(timeout=-1)),
        lambda s: (s.acquire(), s.acquire(timeout=0)),
        lambda s: s.acquire(False),
        lambda s: s.release(0),
        lambda s: s.release(-1),
        lambda s: s.release(2),
        lambda s: (s.acquire(), outcome(s.release, 2), s._value),
    ],
)
def test_semaphore_validates_arguments_like_stdlib(kind, use):
    """Results and errors are the same, and a failed `release(2)` of a bounded semaphore changes nothing."""
    assert outcome(use, getattr(dthreading, kind)()) == outcome(use, getattr(threading, kind)())


def test_barrier_with_zero_parties_matches_stdlib():
    assert outcome(lambda: dthreading.Barrier(0).parties) == outcome(lambda: threading.Barrier(0).parties)


def test_semaphore_invalid_initial_value():
    assert outcome(dthreading.Semaphore, -1) == outcome(threading.Semaphore, -1)
    with pytest.raises(TypeError):
        dthreading.Semaphore(1.5)


@pytest.mark.parametrize("two", [4 / 2, Decimal(2), Fraction(4, 2)], ids=repr)
def test_semaphore_accepts_integral_float(two):
    """`4 / 2` is a float, and counts as 2."""
    semaphore = dthreading.Semaphore(two, name="slots")
    assert dthreading.Semaphore(2, name="slots")._value == 2
    assert [semaphore.acquire(blocking=False) for _ in range(3)] == [True, True, False]
    semaphore.release(two)
    assert semaphore._value == 2
    assert dthreading.Barrier(two / 2).wait() == 0
    with pytest.raises(TypeError):
        semaphore.release(two + 1 / two.__class__(2))


def test_semaphore_accepts_infinity():
    for kind in dthreading.Semaphore, dthreading.BoundedSemaphore:
        semaphore = kind(float("inf"))
        with semaphore, semaphore:
            assert semaphore.acquire(blocking=False)


def test_semaphore_permits_return_on_session_loss(group, other):
    """These are the permits that the session acquired and did not release."""
    semaphore = dthreading.Semaphore(2, name="slots")
    semaphore.acquire()
    other.call(_target(semaphore), "acquire", (True,), ACQUIRE)
    group.lose(other)
    assert semaphore._value == 1


def test_semaphore_interrupted_acquire_returns_permit(until_waiting, background, interruptible):
    """After Ctrl-C during the wait, a later permit is not granted to the thread that has gone."""
    semaphore = dthreading.Semaphore(0, name="slots")

    def interrupt():
        until_waiting(semaphore)
        interruptible()

    helper = background(interrupt)
    with pytest.raises(KeyboardInterrupt):
        semaphore.acquire()
    helper.result()
    semaphore.release()
    assert semaphore._value == 1


def test_semaphore_interrupt_is_raised_when_group_is_unreachable(monkeypatch, caplog):
    """Ctrl-C comes just after the grant, while the group is unreachable. The program must get KeyboardInterrupt."""
    semaphore = dthreading.Semaphore(2, name="slots")
    semaphore.acquire()
    asked = type(implementation_of(semaphore)).call

    def ask(self, operation, *arguments, **more):
        if operation == "release":
            raise GroupUnreachable("no replica answered")
        return asked(self, operation, *arguments, **more)

    monkeypatch.setattr(type(implementation_of(semaphore)), "call", ask)
    files = {
        sys.modules[name].__file__
        for name in ("dthreading._client.semaphores.shared", "dthreading._client.locks.with_statement")
    }
    step = hits = 0
    while True:
        step += 1
        place = interrupted_at(step, lambda: semaphore.acquire(blocking=False), files)
        if not place:
            break
        hits += "could not be given back" in caplog.text
        caplog.clear()
    assert hits, "no line was interrupted"


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_semaphore_exit_raises_lock_lost(group, kind):
    """The permit returned when the session ended. Releasing it again would add a permit for ever."""
    semaphore = getattr(dthreading, kind)(1, name="slots")
    with pytest.raises(LockLost), semaphore:  # noqa: PT012
        group.lose(group.own)
        assert semaphore._value == 1
    assert semaphore._value == 1
    with semaphore:
        assert semaphore._value == 0
    assert semaphore._value == 1


def test_semaphore_lost_permit_does_not_mask_body_error(group, caplog):
    semaphore = dthreading.Semaphore(name="slots")
    with pytest.raises(ZeroDivisionError), semaphore:  # noqa: PT012
        group.lose(group.own)
        _ = 1 / 0
    assert "was not released" in caplog.text
    assert semaphore._value == 1


def test_semaphore_used_as_signal_survives_session_loss(group):
    """A thread that waits for a signal never releases, so the end of its session returns nothing."""
    signal = dthreading.Semaphore(0, name="signals")
    signal.release()
    assert signal.acquire()
    group.lose(group.own)
    signal.release(2)
    assert signal._value == 2


def test_semaphore_permit_loss_is_reported_per_thread(group, background):
    """One permit was acquired before the session was lost, and one afterwards, which is released first."""
    semaphore = dthreading.Semaphore(2, name="slots")
    lost, may_go = threading.Event(), threading.Event()

    def hold():
        with semaphore:
            lost.set()
            assert may_go.wait(20)

    former = background(hold)
    assert lost.wait(20)
    group.lose(group.own)
    with semaphore:
        assert semaphore._value == 1
    assert semaphore._value == 2
    may_go.set()
    with pytest.raises(LockLost):
        former.result()
    assert semaphore._value == 2


def test_semaphore_release_returns_only_permits_not_lost(group):
    """This holds for any thread and any proxy, since the record belongs to the object."""
    semaphore = dthreading.Semaphore(3, name="slots")
    semaphore.acquire()
    group.lose(group.own)
    semaphore.acquire()
    del semaphore
    again = dthreading.Semaphore(3, name="slots")
    with pytest.raises(LockLost):
        again.release(2)
    assert again._value == 3
    with pytest.raises(ValueError, match="does not hold a permit"):
        again.release()
    assert again._value == 3


def test_semaphore_release_can_be_retried_after_unreachable(group, monkeypatch):
    semaphore = dthreading.Semaphore(1, name="slots")
    semaphore.acquire()
    with monkeypatch.context() as away:
        away.setattr(
            type(implementation_of(semaphore)),
            "call",
            lambda *_, **__: (_ for _ in ()).throw(GroupUnreachable("nobody")),
        )
        with pytest.raises(GroupUnreachable):
            semaphore.release()
    group.lose(group.own)
    with pytest.raises(LockLost):
        semaphore.release()
    assert semaphore._value == 1


def test_semaphore_exit_does_not_mask_body_error(group, caplog):
    """As for locks."""
    semaphore = dthreading.BoundedSemaphore(name="slots")
    with pytest.raises(ZeroDivisionError), semaphore:  # noqa: PT012
        semaphore.release()
        _ = 1 / 0
    assert "was not released" in caplog.text


def test_bounded_semaphore_repr():
    assert repr(dthreading.BoundedSemaphore(3, name="x")).endswith(" name='x': value=3/3>")


# --- Event ----------------------------------------------------------------------------------------------------------


def test_event_wait_returns_bool(background, until_waiting):
    """It is True unless the wait times out."""
    event = dthreading.Event()
    assert event.wait(0) is False
    assert event.wait(0.01) is False
    waiter = background(event.wait)
    until_waiting(event)
    event.set()
    assert waiter.result() is True
    assert event.wait(0) is True
    with pytest.warns(DeprecationWarning, match="is_set"):
        assert event.isSet()


def test_event_wait_retries_in_new_session(group, background, until_waiting):
    """The waiter holds nothing, so its call is simply repeated."""
    event = dthreading.Event(name="stop")
    waiter = background(event.wait)
    until_waiting(event)
    group.lose(group.own)
    until_waiting(event)
    event.set()
    assert waiter.result() is True


@pytest.mark.parametrize("timeout", [1e100, float("inf"), threading.TIMEOUT_MAX * 2])
def test_huge_timeout_raises_overflow_error(timeout):
    """As the standard library's does when it has to wait."""
    with pytest.raises(OverflowError):
        dthreading.Event().wait(timeout)


# --- Barrier --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("parties", [0, -1, 1])
def test_barrier_validates_parties_like_stdlib(parties):
    """Newer versions of Python reject values that older ones accept."""
    ours, theirs = outcome(dthreading.Barrier, parties), outcome(threading.Barrier, parties)
    assert isinstance(theirs, tuple) == isinstance(ours, tuple)


def test_barrier_indexes_and_action(background):
    """Each index is returned once, and the action runs once before any party continues."""
    ran = []
    barrier = dthreading.Barrier(3, lambda: ran.append(True), name="meet")

    def meet():
        index = barrier.wait()
        assert ran == [True]
        return index

    assert sorted(one.result() for one in [background(meet) for _ in range(3)]) == [0, 1, 2]


def test_barrier_breaks_when_action_raises(background):
    """Its party gets its error, the others BrokenBarrierError."""
    barrier = dthreading.Barrier(2, lambda: 1 / 0)
    errors = []

    def meet():
        try:
            barrier.wait()
        except Exception as error:
            errors.append(type(error))

    for one in [background(meet), background(meet)]:
        one.result()
    assert sorted(error.__name__ for error in errors) == ["BrokenBarrierError", "ZeroDivisionError"]
    assert barrier.broken
    barrier.reset()
    assert not barrier.broken


@pytest.mark.parametrize("again", [False, True], ids=["once", "and again"])
def test_barrier_last_wait_interrupted_at_any_line_does_not_hang(background, until_waiting, monkeypatch, again):
    """Afterwards the barrier is unchanged, passed or broken, and never stuck in its action."""
    barrier = dthreading.Barrier(2, lambda: None, name="meet")
    files = {
        sys.modules[name].__file__
        for name in ("dthreading._client.semaphores.shared", "dthreading._client.handles.proxy")
    }
    asked = type(implementation_of(barrier)).call
    interrupts = []

    def ask(self, operation, *arguments, **more):
        if operation == "fail_action" and len(interrupts) < 3 * again:
            interrupts.append(True)
            raise KeyboardInterrupt
        return asked(self, operation, *arguments, **more)

    monkeypatch.setattr(type(implementation_of(barrier)), "call", ask)
    step = 0
    while True:
        step += 1
        interrupts.clear()
        other = background(outcome, barrier.wait)
        until_waiting(barrier, "arrived")
        place = interrupted_at(step, barrier.wait, files)
        background(barrier.reset).result()  # `reset` waits for a running action to end
        assert other.result() in {0, (threading.BrokenBarrierError, "")}, place
        if not place:
            break
    assert step > 10, "too few lines were interrupted"


def test_barrier_ignores_a_failure_that_another_thread_reports_during_the_action(background):
    """That thread was interrupted at the end of the previous round."""

    def action():
        background(implementation_of(barrier)._fail_action, runtime.client().session).result()

    barrier = dthreading.Barrier(1, action, name="acting")
    assert barrier.wait() == 0
    assert not barrier.broken


def test_barrier_passes_on_a_signal_handlers_runtime_error_while_it_reports_its_action(monkeypatch):
    barrier = dthreading.Barrier(1, lambda: None, name="acting")
    asked = type(implementation_of(barrier)).call

    def ask(self, operation, arguments, *others, **more):
        if operation == "action_done" and arguments == (True,):
            raise RuntimeError("deadline")
        return asked(self, operation, arguments, *others, **more)

    monkeypatch.setattr(type(implementation_of(barrier)), "call", ask)
    assert outcome(barrier.wait) == (RuntimeError, "deadline")


def test_barrier_breaks_on_session_loss(group, other, background, until_waiting):
    """Both the other parties and the caller get BrokenBarrierError."""
    barrier = dthreading.Barrier(3, name="meet")
    waiter = background(barrier.wait)
    until_waiting(barrier, "arrived")
    group.lose(group.own)
    with pytest.raises(threading.BrokenBarrierError):
        waiter.result()
    assert barrier.broken


def test_barrier_pickle_keeps_timeout_and_action():
    """The timeout and the action are the proxy's own, and go with it."""
    barrier = pickle.loads(pickle.dumps(dthreading.Barrier(2, print, 0.01, name="meet")))
    assert implementation_of(barrier).action is print
    with pytest.raises(threading.BrokenBarrierError):
        barrier.wait()
    assert barrier.parties == 2
    assert repr(barrier).endswith(": broken>")


# --- outcomes -------------------------------------------------------------------------------------------------------


def test_update_during_session_loss_raises_outcome_unknown(group, monkeypatch):
    """A release, set or clear was in flight when the session ended, so it may or may not have happened."""
    event = dthreading.Event(name="stop")
    event.set()
    submit = group.submit

    def lose_first(command, **options):
        if b"clear" in command:
            monkeypatch.setattr(group, "submit", submit)
            group.lose(group.own)
        submit(command, **options)

    monkeypatch.setattr(group, "submit", lose_first)
    with pytest.raises(OutcomeUnknown):
        event.clear()
    assert event.is_set()


def _target(proxy):
    raw_read(proxy, "value")
    target = target_of(proxy)
    return Target(target.namespace, target.name, target.kind, target.arguments, target.lifetime)


def test_barrier_breaks_on_session_loss_during_action(group):
    """The party that ran the action gets BrokenBarrierError like the others, and not OutcomeUnknown."""
    barrier = dthreading.Barrier(1, lambda: group.lose(group.own), name="acting")
    with pytest.raises(dthreading.BrokenBarrierError):
        barrier.wait()
    assert barrier.broken


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("was_released", [True, False])
def test_interrupted_exit_of_semaphore_releases_exactly_once(was_released):
    semaphore = dthreading.Semaphore(1, name="permits")
    semaphore.acquire()
    before = taken_record(semaphore).release_count, None, None
    if was_released:
        semaphore.release()
    implementation_of(semaphore).exit_interrupted(before, semaphore.release)
    assert [semaphore.acquire(False) for _ in range(2)] == [True, False]


@pytest.mark.usefixtures("group")
def test_acquire_of_semaphore_raises_if_its_group_is_not_found_in_time(monkeypatch):
    search = Mock(side_effect=dthreading.GroupUnreachable)
    monkeypatch.setattr(dthreading.Semaphore._dthreading_proxy, "resolve_within", search)
    with pytest.raises(dthreading.GroupUnreachable):
        dthreading.Semaphore(1, name="permits").acquire(timeout=5)
    search.assert_called_once_with(5)
