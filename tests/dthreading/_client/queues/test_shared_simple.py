# SPDX-License-Identifier: Apache-2.0
"""A shared SimpleQueue on an in-process group: puts from finalizers and signal handlers."""

import gc
import sys
import threading

import pytest

import dthreading
from dthreading import queue
from dthreading._client.queues import calls
from tests.internals import target_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


def test_reentrant_put_keeps_order(monkeypatch):
    """A finalizer or signal handler may put during another put, and must not wait for an internal lock."""
    q = queue.SimpleQueue()
    encode = calls.encode_item
    nested = [2, 3]

    def interrupted(item, serializer):
        if nested:
            q.put(nested.pop(0))
        return encode(item, serializer)

    monkeypatch.setattr(calls, "encode_item", interrupted)
    q.put(1)
    assert [q.get() for _ in range(3)] == [1, 2, 3]


def test_failed_outer_put_still_sends_nested_puts():
    """They have already returned, and there may be no later put to send them."""
    q = queue.SimpleQueue()

    class Unsendable:
        def __reduce__(self):
            q.put("from inside")
            raise TypeError("no")

    with pytest.raises(TypeError, match="cannot be put"):
        q.put(Unsendable())
    assert q.get(timeout=0) == "from inside"


def test_failed_nested_put_is_logged(monkeypatch, caplog):
    """The nested put has already returned, and the error does not concern the outer caller."""
    q = queue.SimpleQueue()
    encode = calls.encode_item
    nested = [threading.Lock()]

    def interrupted(item, serializer):
        if nested:
            q.put(nested.pop())
        return encode(item, serializer)

    monkeypatch.setattr(calls, "encode_item", interrupted)
    q.put(1)
    assert q.get() == 1
    assert "finalizer or signal handler" in caplog.text


def test_put_from_finalizer_collected_with_queue(group):
    """All finalizers run before the proxy detaches from its object."""
    seen = []

    class Last:
        def __init__(self, q):
            self.q, self.me = q, self

        def __del__(self):
            self.q.put("last words")
            seen.append(self.q.get())

    q = queue.SimpleQueue()
    for _ in range(5):
        Last(q)
    target = target_of(q)
    del q
    gc.collect()
    assert seen == ["last words"] * 5
    dthreading.Lock(name="x").locked()  # what was let go of is detached by now
    assert group.machine.find(target.namespace, target.name) is None


def test_queue_resurrected_by_finalizer_works(group):
    """The proxy must not have been detached meanwhile."""
    saved = []

    class Saver:
        def __init__(self, q):
            self.q, self.me = q, self

        def __del__(self):
            saved.append(self.q)

    q = queue.SimpleQueue()
    q.put("from before")
    Saver(q)
    del q
    gc.collect()
    dthreading.Lock(name="x").locked()  # what was let go of would be detached by now
    for item in range(3):
        saved[0].put(item)
    assert [saved[0].get() for _ in range(4)] == ["from before", 0, 1, 2]


def test_garbage_collection_runs_no_library_code():
    """The interpreter ignores exceptions in finalizers, so a Ctrl-C that arrived there would be lost."""
    ran = []
    sys.setprofile(lambda frame, event, _: ran.append(frame.f_code.co_filename))
    gc.collect()
    sys.setprofile(None)
    assert not [file for file in ran if file.startswith(dthreading.__path__[0])]


def test_simple_queue_has_no_task_methods():
    for name in ("task_done", "join", "full", "shutdown", "maxsize"):
        assert not hasattr(queue.SimpleQueue(), name)
    with pytest.raises(ValueError, match="non-negative"):
        queue.SimpleQueue().get(timeout=-1)
    with pytest.raises(queue.Empty):
        queue.SimpleQueue().get(timeout=0)
