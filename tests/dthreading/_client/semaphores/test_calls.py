# SPDX-License-Identifier: Apache-2.0
"""Semaphores with `n=` and `owned=False`, for threads and tasks, on an in-process group."""

import copy
import gc
import pickle
from unittest import mock

import pytest

import dthreading
from dthreading import asyncio
from dthreading._client.handles.proxy_handle import with_name
from dthreading._client.naming.names import Name
from dthreading._client.semaphores import calls
from dthreading._client.transport.event_loops import SentCall
from dthreading.errors import LockLost, ObjectGone, OutcomeUnknown
from dthreading.testing.history import History, Undecided
from dthreading.wire.messages import Lifetime
from tests.internals import grant_record, implementation_of, twin_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


def test_thousand_permits_take_two_entries(group):
    memory = dthreading.Semaphore(1000, name="memory")
    assert memory._value == 1000
    gc.collect()
    before = group.machine.applied
    with memory.within(n=1000):
        pass
    assert group.machine.applied == before + 2


@pytest.mark.parametrize("private", [False, True])
@pytest.mark.parametrize(
    ("n", "error"),
    [
        (0, ValueError),
        (1.5, TypeError),
        ("2", TypeError),
        (None, TypeError),
        (float("inf"), ValueError),
        (10**30, ValueError),
    ],
)
def test_invalid_n_takes_nothing(n, error, private):
    semaphore = dthreading.Semaphore(3, private=private, name=None if private else "slots")
    with pytest.raises(error):
        semaphore.acquire(n=n)
    assert semaphore.acquire(False, n=3)


@pytest.mark.parametrize("base", [dthreading.Semaphore, asyncio.Semaphore])
def test_within_refuses_a_subclass_that_releases_one_permit(base):
    class Single(base):
        def release(self):
            return super().release()

    with pytest.raises(TypeError, match=r"Single\.release needs a parameter n"):
        Single(3, name="slots").within(n=2)


def test_release_after_a_lost_session_names_the_semaphore(group):
    semaphore = dthreading.Semaphore(3, name="slots")
    semaphore.acquire(n=2)
    group.lose(group.own)
    with pytest.raises(LockLost, match="Semaphore 'slots'"):
        semaphore.release(2)
    assert semaphore._value == 3


def test_grant_of_a_session_that_has_ended_is_asked_for_again(group):
    slots = dthreading.Semaphore(3, name="slots")

    def lose_after_answer(*arguments, **named):
        del implementation_of(slots).call
        answer = implementation_of(slots).call(*arguments, **named)
        group.lose(group.own)
        return answer

    implementation_of(slots).call = lose_after_answer
    assert slots.acquire(n=2)
    assert slots._value == 1


@pytest.mark.parametrize(("error", "is_logged"), [(OutcomeUnknown, True), (LockLost, False), (ValueError, False)])
def test_task_logs_unused_permits_that_may_not_have_gone_back(monkeypatch, caplog, error, is_logged):
    """A refusal means that the group has them already."""
    set_outcome = SentCall.set_outcome
    monkeypatch.setattr(SentCall, "set_outcome", lambda sent, _: set_outcome(sent, error("the reason")))
    monkeypatch.setattr(calls.PermitCall, "is_usable", mock.Mock(side_effect=[False, True]))

    async def main():
        assert await asyncio.Semaphore(1, name="baton").acquire()

    asyncio.run(main())
    expected = ["Semaphore 'baton': permits that were not used could not be given back: the reason"]
    assert caplog.messages == (expected if is_logged else [])


def test_interrupt_after_the_answer_returns_all_permits():
    slots = dthreading.Semaphore(3, name="slots")
    with (
        mock.patch.object(calls.PermitCall, "is_usable", side_effect=KeyboardInterrupt),
        pytest.raises(KeyboardInterrupt),
    ):
        slots.acquire(n=2)
    assert slots._value == 3


def test_interrupt_before_the_answer_leaves_earlier_permits_held():
    slots = dthreading.Semaphore(3, name="slots")
    slots.acquire()

    def interrupt_once(*_arguments, **_named):
        del implementation_of(slots).call
        raise KeyboardInterrupt

    implementation_of(slots).call = interrupt_once
    with pytest.raises(KeyboardInterrupt):
        slots.acquire()
    assert slots._value == 2


def test_unowned_permits_outlast_their_session_and_fence_nothing(group):
    spaces = copy.copy(dthreading.Semaphore(3, name="spaces", owned=False))
    spaces.acquire(n=2)
    group.lose(group.own)
    assert spaces._value == 1
    dthreading.Event(name="filled").set()
    spaces.release(2)
    assert spaces._value == 3


@pytest.mark.parametrize("cls", [dthreading.Semaphore, asyncio.Semaphore])
def test_private_unowned_permits_stay_taken_after_a_move(group, cls):
    spaces = cls(2, private=True, owned=False)
    assert asyncio.run(spaces.acquire()) if cls is asyncio.Semaphore else spaces.acquire()
    pickle.dumps(spaces)
    group.lose(group.own)
    assert twin_of(spaces)._value == 1


def test_private_unowned_semaphore_is_not_made_anew(group):
    with group.client("maker") as maker:
        spaces = dthreading.Semaphore(1, private=True, owned=False)
        spaces.acquire()
        pickled = pickle.dumps(spaces)
    maker.close()
    with pytest.raises(ObjectGone):
        pickle.loads(pickled).acquire()


def unnamed_semaphore(variable, value):
    """A semaphore as at the top of a module."""
    return with_name(dthreading.Semaphore, Name(variable, Lifetime.AUTOMATIC), (value,))


def test_release_for_a_process_that_has_exited_warns(group, caplog, monkeypatch):
    monkeypatch.setattr("dthreading._client.process.logger._logged", set())
    with group.client("producer") as producer:
        unnamed_semaphore("spaces", 2).acquire()
    producer.close()
    unnamed_semaphore("spaces", 2).release()
    assert "write Semaphore(n, owned=False)" in caplog.text


def test_release_of_an_unlocked_lock_points_to_unowned_permits():
    with pytest.raises(RuntimeError) as raised:
        copy.copy(dthreading.Lock(private=True)).release()
    assert str(raised.value) == "release unlocked lock"
    assert "BoundedSemaphore(1, owned=False)" in raised.value.__notes__[0]


@pytest.mark.parametrize("loses_session", [False, True])
def test_signal_of_a_cancelled_task_is_given_back_once(group, loses_session):
    async def main():
        waiter = asyncio.create_task(asyncio.Semaphore(0, name="items").acquire(n=2))
        await asyncio.sleep(0)
        items = dthreading.Semaphore(0, name="items")
        items.release(2)
        assert items._value == 0
        if loses_session:
            group.lose(group.own)
        waiter.cancel()
        await asyncio.wait([waiter])
        assert items._value == 2

    asyncio.run(main())


@pytest.mark.parametrize("signals_before_loss", [False, True])
def test_grant_of_an_ended_session_counts_once_when_the_semaphore_starts_to_signal(group, other, signals_before_loss):
    baton = dthreading.Semaphore(1, name="baton")

    def lose_after_answer(*arguments, **named):
        del implementation_of(baton).call
        answer = implementation_of(baton).call(*arguments, **named)
        if not signals_before_loss:
            group.lose(group.own)
        with other:
            dthreading.Semaphore(1, name="baton", owned=False).release(2)
        group.lose(group.own)
        return answer

    implementation_of(baton).call = lose_after_answer
    assert baton.acquire()
    assert baton._value == 2


def test_task_releases_permits_in_other_portions_than_it_acquired(group):
    async def main():
        slots = asyncio.BoundedSemaphore(10**9, name="slots")
        await slots.acquire(n=10**9 - 2)
        await slots.acquire(n=2)
        await slots.release()
        with pytest.raises(ValueError, match="too many"):
            slots.release(10**9)
        await slots.release(10**9 - 2)
        assert [*grant_record(slots).takers(group.own.session).values()] == [1]
        assert twin_of(slots)._value == 10**9 - 1

    asyncio.run(main())


def test_private_bounded_release_of_a_task_is_refused_as_a_whole():
    async def main():
        slots = asyncio.BoundedSemaphore(2, private=True)
        await slots.acquire()
        await slots.acquire()
        waiters = asyncio.gather(slots.acquire(), slots.acquire())
        await asyncio.sleep(0)
        with pytest.raises(ValueError, match="too many"):
            slots.release(3)
        assert slots.locked()
        slots.release(2)
        assert await waiters == [True, True]

    asyncio.run(main())


@pytest.mark.parametrize(
    ("owned", "use", "cause"),
    [
        (True, lambda slots: slots.acquire(n=2), "several permits"),
        (True, lambda slots: slots.within(n=2), "several permits"),
        (False, lambda slots: slots.acquire(), "owned=False"),
    ],
)
def test_history_refuses_what_its_model_lacks(owned, use, cause):
    history = History()
    use(history.watch(dthreading.Semaphore(2, name="slots", owned=owned)))
    with pytest.raises(Undecided, match=f"{cause}.* slots"):
        history.check()
