# SPDX-License-Identifier: Apache-2.0
"""The queue of objects to detach, which waits for the end of a garbage collection."""

import gc
import weakref

from dthreading._client.transport.unused_objects import UnusedObjects, is_collecting
from tests.call_helpers import target


def test_take_empties_queue_in_order():
    first, second = target("first"), target("second")
    unused = UnusedObjects([(first, None), (second, None)])
    assert list(unused.take()) == [first, second]
    assert not unused


def test_take_skips_target_whose_proxy_was_resurrected():
    class Pin:
        pass

    resurrected, gone = Pin(), target("gone")
    unused = UnusedObjects([(target(), weakref.ref(resurrected)), (gone, weakref.ref(Pin()))])
    assert list(unused.take()) == [gone]
    assert not unused


def test_take_yields_nothing_during_collection():
    lock, seen = target(), []
    unused = UnusedObjects([(lock, None)])

    class Cycle:
        def __init__(self):
            self.itself = self

        def __del__(self):
            seen.append((is_collecting(), list(unused.take())))

    Cycle()
    gc.collect()
    assert seen == [(True, [])]
    assert list(unused.take()) == [lock]
