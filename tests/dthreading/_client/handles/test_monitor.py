# SPDX-License-Identifier: Apache-2.0
"""What all private objects around a monitor have in common: a move keeps their state, even if it is interrupted."""

import copy

import pytest

import dthreading
import dthreading.queue
from dthreading._client.handles import private as handles_private
from dthreading._client.naming.diagnostics import PrivateNameWarning
from tests.dthreading._client.handles.moves import MOVING
from tests.internals import implementation_of, is_local, share_now
from tests.tracing import signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names")

MAKES = {
    "Event": dthreading.Event,
    "Semaphore": lambda: dthreading.Semaphore(2),
    "BoundedSemaphore": lambda: dthreading.BoundedSemaphore(2),
    "Barrier": lambda: dthreading.Barrier(2),
    "Queue": lambda: dthreading.queue.Queue(3),
    "LifoQueue": dthreading.queue.LifoQueue,
    "PriorityQueue": dthreading.queue.PriorityQueue,
    "SimpleQueue": dthreading.queue.SimpleQueue,
}


@pytest.mark.parametrize("make", MAKES.values(), ids=MAKES)
def test_migration_preserves_state(make, late_group):
    """Its repr is the same before and after the move, and through a copy."""

    def reads(thing):
        return repr(thing).replace(hex(id(thing)), "")

    for use in (lambda _: None, set_up):
        thing = make()
        use(thing)
        assert is_local(thing)
        before = reads(thing)
        copied = copy.copy(thing)
        assert not is_local(thing)
        assert reads(thing) == reads(copied) == before


def set_up(thing):
    """Changes the object's state in whichever ways its kind allows."""
    for method, arguments in (("set", ()), ("acquire", ()), ("abort", ()), ("put", (1,)), ("put", (2,))):
        if hasattr(thing, method):
            getattr(thing, method)(*arguments)


WRONG = (TypeError, ValueError, dthreading.BrokenBarrierError, dthreading.queue.Empty)
FAILS = {
    "Event": lambda: dthreading.Event().wait("long"),
    "BoundedSemaphore": lambda: dthreading.BoundedSemaphore().release(),
    "Barrier": lambda: dthreading.Barrier(2).wait(0),
    "Queue": lambda: dthreading.queue.Queue().get_nowait(),
    "LifoQueue": lambda: dthreading.queue.LifoQueue().task_done(),
    "PriorityQueue": lambda: dthreading.queue.PriorityQueue(1).put(1, True, -1),
    "SimpleQueue": lambda: dthreading.queue.SimpleQueue().get_nowait(),
}


@pytest.mark.parametrize("fails", FAILS.values(), ids=FAILS)
def test_first_call_error_has_no_exception_context(fails, monkeypatch):
    """The traceback should not show how the PrivateNameWarning was issued first."""
    monkeypatch.setenv("DTHREADING_NAMING", "warn")
    with pytest.warns(PrivateNameWarning), pytest.raises(WRONG) as caught:
        fails()
    assert caught.value.__context__ is None


@pytest.mark.parametrize("make", MAKES.values(), ids=MAKES)
def test_migration_interrupted_at_any_line_preserves_state(make, late_group, background):
    """The object is either local or shared afterwards, with the same state."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        thing = make()
        set_up(thing)
        before = repr(thing).rpartition(": ")[2]
        place = signalled_at(step, lambda thing=thing: share_now(thing), MOVING)
        assert background(repr, thing).result().rpartition(": ")[2] == before, place
        assert repr(copy.copy(thing)).rpartition(": ")[2] == before, place
    assert step > 20


def share_with_handler(thing, handler, monkeypatch):
    """Shares the object, and calls `handler` as a signal handler might be called: just before the class changes."""
    fill = type(implementation_of(thing)).fill

    def fill_then_handle(*arguments):
        fill(*arguments)
        handler()

    monkeypatch.setattr(type(implementation_of(thing)), "fill", fill_then_handle)
    share_now(thing)


def test_signal_handler_reads_property_during_migration(late_group, monkeypatch):
    barrier, seen = dthreading.Barrier(2), []
    share_with_handler(barrier, lambda: seen.append(barrier.n_waiting), monkeypatch)
    assert seen == [0]


def test_signal_handler_sets_property_during_migration(late_group, monkeypatch):
    queue = dthreading.queue.Queue(3)
    share_with_handler(queue, lambda: setattr(queue, "maxsize", 5), monkeypatch)
    assert queue.maxsize == 5


def test_new_object_reusing_id_is_not_treated_as_migrated(late_group):
    """Python reuses the memory of a freed object, and so its id."""
    step, place = 0, "somewhere"
    while place:
        step += 1
        line = dthreading.queue.Queue()
        line.put(1)
        place = signalled_at(step, lambda line=line: share_now(line), MOVING)
        former = id(line)
        del line
        following = [dthreading.queue.Queue() for _ in range(20)]
        for line in following:
            assert copy.copy(line).name == line.name, place
            if id(line) == former:
                break


def test_sharing_from_signal_handler_during_call_raises(late_group, monkeypatch):
    """A handler that forks, or pickles, would wait for the call that it has interrupted."""
    monkeypatch.setattr(handles_private, "BUSY_S", 0.01)
    line = dthreading.queue.Queue()
    line.put(1)
    with (
        implementation_of(line).contents.mutex,
        pytest.raises(RuntimeError, match="while one of its own methods is running"),
    ):
        copy.copy(line)
    assert copy.copy(line).get() == 1
