# SPDX-License-Identifier: Apache-2.0
"""Shared queues on an in-process group: timeouts, subclasses, unsupported uses, serializers, priorities, redelivery."""

import math
import pickle
import queue as stdlib
import sys
import threading
import types
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Any

import pytest

import dthreading
from dthreading import queue
from dthreading._client.session.calls import GET, GET_NOWAIT, PUT, Target
from dthreading.errors import ItemUnreadable, LockLost, OutcomeUnknown, TasksLost
from dthreading.wire.values import decode_item, encode_item
from tests.internals import target_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")

STOP = object()
ALL = pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])


def outcome(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except Exception as error:
        return type(error)


@ALL
@pytest.mark.parametrize("maxsize", [0, 1, -1])
@pytest.mark.parametrize(
    "use",
    [
        lambda q: q.put(1, timeout=-1),
        lambda q: q.put(1, False, -1),
        lambda q: (q.put(1), q.put(1, timeout=0)),
        lambda q: (q.put(1), q.put(1, False, -1)),
        lambda q: q.get(timeout=-1),
        lambda q: q.get(False, -1),
        lambda q: q.get(timeout=0),
        lambda q: (q.put(1), q.get(timeout=0)),
        lambda q: (q.put(1), q.get(), q.task_done(), q.task_done()),
        lambda q: (q.put(1), q.empty(), q.full(), q.qsize(), q.unfinished_tasks),
        lambda q: (q.maxsize, q.put_nowait(1), q.get_nowait(), q.get_nowait()),
    ],
)
def test_arguments_are_validated_like_stdlib(kind, maxsize, use):
    """In particular, a negative timeout raises only where the standard library checks it."""
    ours = outcome(use, getattr(queue, kind)(maxsize))
    assert ours == outcome(use, getattr(stdlib, kind)(maxsize))


def test_exceptions_are_stdlib_classes():
    """`except queue.Empty` works whichever module it was imported from."""
    assert queue.Empty is stdlib.Empty
    assert queue.Full is stdlib.Full
    assert queue.ShutDown is stdlib.ShutDown
    assert set(stdlib.__all__) <= set(queue.__all__)


def test_shutdown_refuses_puts_and_then_gets():
    q = queue.Queue()
    q.put(1)
    assert not q.is_shutdown
    q.shutdown()
    assert q.is_shutdown
    assert q.get() == 1
    with pytest.raises(queue.ShutDown):
        q.get()
    with pytest.raises(queue.ShutDown):
        q.put(2)


@ALL
@pytest.mark.parametrize("maxsize", [2.0, 1.5, 0.5, -0.5, math.inf, -math.inf, math.nan, Decimal("1.5"), True])
def test_computed_maxsize_behaves_like_stdlib(kind, maxsize):
    ours, theirs = getattr(queue, kind)(maxsize), getattr(stdlib, kind)(maxsize)
    late = getattr(queue, kind)()
    late.maxsize = maxsize
    for number in range(3):
        assert ours.full() == late.full() == theirs.full()
        assert outcome(ours.put_nowait, number) == outcome(theirs.put_nowait, number)
        late.put_nowait(number) if not late.full() else None


def test_non_numeric_maxsize_raises():
    with pytest.raises(TypeError):
        queue.Queue("10")


def test_maxsize_assignment_wakes_putters(background, until_waiting):
    """Waiting puts proceed once there is room, and other processes see the new limit."""
    q = queue.Queue(1, name="tasks")
    q.put(1)
    putter = background(q.put, 2)
    until_waiting(q, "putters")
    q.maxsize = 2
    putter.result()
    assert queue.Queue(1, name="tasks").maxsize == 2
    assert q.full()


# --- subclasses -----------------------------------------------------------------------------------------------------


class Wrapping(queue.Queue):
    """Wraps items in `_put`, unwraps them in `_get`, and refuses some."""

    def _init(self, maxsize):
        super()._init(maxsize)
        self.seen = set()

    def _put(self, item):
        if item == "bad":
            raise ValueError(item)
        if item not in self.seen:
            self.seen.add(item)
            super()._put((item, "mark"))

    def _get(self):
        return super()._get()[0]


def test_subclass_overrides_put_and_get_hooks():
    """put and get go through _put and _get, with their own blocking and timeout."""
    q = Wrapping(1)
    with pytest.raises(ValueError, match="bad"):
        q.put("bad")
    q.put("one")
    q.put("one")
    assert q.qsize() == 1
    with pytest.raises(queue.Full):
        q.put("two", timeout=0.01)
    assert q.get() == "one"
    with pytest.raises(queue.Empty):
        q.get(timeout=0.01)


class Forwarding(queue.Queue):
    """Its `_put` first puts into another queue, so two puts with different options are nested."""

    def __init__(self, log):
        super().__init__(1)
        self.log = log

    def _put(self, item):
        self.log.put(item)
        super()._put(item)


def test_nested_put_uses_own_blocking_mode():
    log = queue.Queue()
    q = Forwarding(log)
    q.put(1)
    with pytest.raises(queue.Full):
        q.put(2, block=False)
    assert log.qsize() == 2


class OwnSize(queue.Queue):
    def _qsize(self):
        return 0


class OwnStorage(queue.Queue):
    def _init(self, maxsize):
        self.queue = set()


class OwnGet(queue.Queue):
    def _get(self):
        return "from nowhere"


def test_subclass_with_own_storage_raises():
    """The storage is on the servers, and the error says so."""
    with pytest.raises(TypeError, match=r"kept by the servers.*derive it from the standard queue\.Queue"):
        OwnSize()
    with pytest.raises(AttributeError, match=r"kept by the servers.*derive it from the standard queue\.Queue"):
        OwnStorage()
    with pytest.raises(TypeError, match=r"kept by the servers.*derive it from the standard queue\.Queue"):
        OwnGet().get()


class Named(queue.Queue):
    def __init__(self, name):
        super().__init__()
        self.name = name


def test_subclass_can_set_name_attribute():
    """An attribute that queues in the wild have must not collide with ours."""
    assert Named("mine").name == "mine"


# --- items ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("item", [lambda: 1, threading.Lock(), (1, [threading.Lock()]), object(), (1, object())])
@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_put_unpicklable_item_raises_type_error(kind, item):
    q = getattr(queue, kind)()
    with pytest.raises(TypeError):
        q.put(item)
    assert q.empty()


def test_put_bare_object_raises_unless_module_global():
    """A copy would be equal to nothing, so a worker would wait for its sentinel for ever."""
    q = queue.Queue()
    with pytest.raises(TypeError, match="`item is SENTINEL` would never be true"):
        q.put(object())
    q.put(STOP)
    q.put((1, {"stop": STOP}))
    assert q.get() is STOP
    assert q.get()[1]["stop"] is STOP


LOADED = []


def shout():
    LOADED.append("here")


class Loud:
    """Runs code when it is unpickled."""

    def __reduce__(self):
        return shout, ()


class Backwards:
    """A custom serializer."""

    @staticmethod
    def dumps(item):
        return repr(item)[::-1].encode()

    @staticmethod
    def loads(data):
        return data.decode()[::-1]


def test_serializer_disables_unpickling():
    """A user may choose a serializer to avoid pickle, and any producer could still send one."""
    queue.Queue(name="guarded").put(Loud())
    with pytest.raises(ItemUnreadable, match="serializer= rules out"):
        queue.Queue(name="guarded", serializer=Backwards).get()
    assert not LOADED
    queue.Queue(name="open").put(Loud())
    queue.Queue(name="open").get()
    assert LOADED, "as it is without one"


def test_custom_serializer():
    """A queue without that serializer cannot read the item, and says so."""
    q = queue.Queue(name="tasks", serializer=Backwards)
    q.put([1])
    assert q.get() == "[1]"
    q.put([1])
    with pytest.raises(ItemUnreadable, match="serializer="):
        queue.Queue(name="tasks").get()
    with pytest.raises(TypeError, match="must return bytes"):
        queue.SimpleQueue(serializer=type("S", (), {"dumps": staticmethod(repr), "loads": None})).put(1)


def test_queue_as_item():
    """A proxy is sent by name, so a request can carry the queue for its reply."""
    requests, answers = queue.Queue(), queue.SimpleQueue()
    requests.put(("what", answers))
    requests.get()[1].put("that")
    assert answers.get() == "that"


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue", "SimpleQueue"])
def test_pickled_queue_is_same_queue(kind):
    q = getattr(queue, kind)()
    other = pickle.loads(pickle.dumps(q))
    q.put(1)
    assert other.get() == 1


# --- priorities -----------------------------------------------------------------------------------------------------


@dataclass(order=True)
class Job:
    urgency: int
    what: Any = field(compare=False)


@pytest.mark.parametrize(
    "items",
    [
        [1, 2.5, 3, 2**80],
        ["a", "b"],
        [(1, "a"), (1, "b"), (2, "")],
        [[1, "a"], [1, "b"]],
        [(1, b"a", 1.0), (1, b"a", 2.0)],
        [Job(1, "x"), Job(2, print)],
        [(1, Job(1, "x")), (1, Job(2, "y"))],
        [True, 2],
        [(-1.5, None), (0, {})],
        [(1, date(2026, 5, 1), "b"), (1, date(2026, 5, 2), "a")],
        [[Decimal("1.1"), {}], [1.5], [Decimal(2)], [2.1]],
    ],
)
def test_priority_queue_returns_smallest_first(items):
    q = queue.PriorityQueue()
    for item in reversed(items):
        q.put(item)
    assert [q.get() for _ in items] == items


def test_priority_queue_ties_are_fifo():
    """So `(priority, payload)` works with any payload, where a heap would compare the payloads."""
    q = queue.PriorityQueue()
    items = [(1, {"b": 1}), (1, {"a": 2}), (0, None), (1, {"c": 3})]
    for item in items:
        q.put(item)
    assert [q.get() for _ in items] == [items[2], items[0], items[1], items[3]]


@pytest.mark.parametrize("item", [None, {}, print, (None, 1), Wrapping, float("nan"), (1, float("nan"))])
def test_priority_queue_rejects_unorderable_item(item):
    """`put` raises, and the item is not left in the queue."""
    q = queue.PriorityQueue()
    with pytest.raises((TypeError, ValueError)):
        q.put(item)
    assert q.empty()


def test_priority_queue_rejects_mixed_types():
    q = queue.PriorityQueue()
    q.put(1)
    with pytest.raises(TypeError):
        q.put("one")
    assert q.qsize() == 1


def test_priority_queue_key():
    """A key orders items that replicas cannot compare."""
    q = queue.PriorityQueue(key=lambda item: -item["n"])
    for n in (1, 3, 2):
        q.put({"n": n})
    assert [q.get()["n"] for _ in range(3)] == [3, 2, 1]


# --- other processes ------------------------------------------------------------------------------------------------


def test_item_is_redelivered_after_session_loss(group, other):
    """With `redeliver`, an item whose consumer exits before `task_done()` returns to the head."""
    q = queue.Queue(name="tasks", redeliver=True)
    q.put("first")
    q.put("second")
    other.call(_target(q), "get", (True, 1), GET)
    group.lose(other)
    assert q.get() == "first"
    assert q.unfinished_tasks == 2


@pytest.mark.parametrize("redeliver", [True, False])
def test_task_done_after_session_loss_keeps_count(group, redeliver):
    """The item was redelivered or counted as lost. Lowering the count again would end a join too early."""
    q = queue.Queue(name="tasks", redeliver=redeliver)
    q.put("one")
    assert q.get() == "one"
    group.lose(group.own)
    q.put("two")
    unfinished = q.unfinished_tasks
    with pytest.raises(LockLost):
        q.task_done()
    assert q.unfinished_tasks == unfinished
    q.get()
    q.task_done()
    assert q.unfinished_tasks == unfinished - 1


def test_redeliver_default_from_environment(monkeypatch):
    monkeypatch.setenv("DTHREADING_REDELIVER", "1")
    assert target_of(queue.Queue()).arguments == (0, True)
    assert target_of(queue.Queue(redeliver=False)).arguments == (0, False)
    monkeypatch.setenv("DTHREADING_REDELIVER", "perhaps")
    with pytest.raises(ValueError, match="DTHREADING_REDELIVER"):
        queue.Queue()


def test_join_returns_when_tasks_are_lost(group, other, background, until_waiting):
    q = queue.Queue(name="tasks")
    q.put("first")
    target = _target(q)
    other.call(target, "get", (True, 1), GET)
    # Its next call shows that the item has arrived: from here on the task is its own.
    with pytest.raises(queue.Empty):
        other.call(target, "get", (False, 1), GET_NOWAIT)
    waiter = background(q.join)
    until_waiting(q, "joiners")
    group.lose(other)
    with pytest.raises(TasksLost) as caught:
        waiter.result()
    assert caught.value.count == 1


def test_put_during_session_loss_raises_outcome_unknown(group, background, until_waiting):
    """The put is not retried, since the item may already be in the queue."""
    q = queue.Queue(1, name="tasks")
    q.put(1)
    putter = background(q.put, 2)
    until_waiting(q, "putters")
    group.lose(group.own)
    with pytest.raises(OutcomeUnknown):
        putter.result()


def test_get_retries_in_new_session(group, other, background, until_waiting):
    """An item that it was granted is back in the queue, so a retry is safe."""
    q = queue.Queue(name="tasks")
    getter = background(q.get)
    until_waiting(q, "getters")
    group.lose(group.own)
    until_waiting(q, "getters")
    other.call(_target(q), "put", (True, encode_item("late"), None, 1), PUT)
    assert getter.result() == "late"


def test_interrupted_get_consumes_no_item(background, until_waiting, interruptible):
    q = queue.Queue()

    def interrupt():
        until_waiting(q, "getters")
        interruptible()

    helper = background(interrupt)
    with pytest.raises(KeyboardInterrupt):
        q.get()
    helper.result()
    q.put(1)
    assert q.get() == 1


def test_same_name_with_other_arguments_raises_mismatch():
    first = queue.Queue(3, name="tasks", redeliver=False)
    first.put(1)
    with pytest.raises(dthreading.ObjectMismatch, match="redeliver=False, not True"):
        queue.Queue(3, name="tasks", redeliver=True).put(1)
    with pytest.raises(dthreading.ObjectMismatch, match="Queue"):
        dthreading.Lock(name="tasks").acquire()


def test_generic_subscription():
    """`Queue[int]` works in annotations, and can be called."""
    for kind in (queue.Queue, queue.PriorityQueue, queue.LifoQueue, queue.SimpleQueue):
        assert kind[int] is not None
    q = queue.Queue[int](3)
    q.put(1)
    assert q.get() == 1


def _target(q):
    q.qsize()
    target = target_of(q)
    return Target(target.namespace, target.name, target.kind, target.arguments, target.lifetime)


@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_unreadable_item_error_keeps_its_bytes(kind, monkeypatch):
    """As in multiprocessing the item is removed, or every get would fail on it. Its bytes can be decoded later."""
    tasks = getattr(queue, kind)(name="tasks")
    module = types.ModuleType("plugin")
    module.Job = type("Job", (), {"__module__": "plugin"})
    with monkeypatch.context() as here:
        here.setitem(sys.modules, "plugin", module)
        tasks.put(module.Job())
    tasks.put("next")
    with pytest.raises(ItemUnreadable, match=r"'tasks'.*No module named 'plugin'") as raised:
        tasks.get()
    assert isinstance(raised.value.__cause__, ModuleNotFoundError)
    assert tasks.get() == "next"
    monkeypatch.setitem(sys.modules, "plugin", module)
    assert type(decode_item(raised.value.payload)) is module.Job
    assert pickle.loads(pickle.dumps(raised.value)).payload == raised.value.payload
    if kind == "Queue":
        tasks.task_done()
        tasks.task_done()
        assert tasks.unfinished_tasks == 0
