# SPDX-License-Identifier: Apache-2.0
"""Incremental garbage collection frees old reference cycles and nothing that is reachable."""

from __future__ import annotations

import functools
import gc
import subprocess
import sys
import weakref

from replicas.daemon.process.garbage_collector import PIECE, SLACK, GarbageCollector, search


def in_own_process(test):
    """Run a test in a new process, since the collector affects all objects."""

    @functools.wraps(test)
    def run():
        program = f"import runpy; runpy.run_path({__file__!r})[{test.__name__!r}].__wrapped__()"
        done = subprocess.run([sys.executable, "-c", program], check=False, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    return run


class Node:
    def __init__(self, parent=None):
        self.parent, self.children = parent, []


class Slotted:
    __slots__ = ("__weakref__", "me")


class Finalized(Node):
    def __del__(self):
        pass


def branch(parent=None, kind=Node):
    """Return a node with three children, each of which refers back to it."""
    node = kind(parent)
    node.children += [kind(node) for _ in range(3)]
    return node


def make_old():
    """Freeze all objects, as the replica does, so that only a search can free them."""
    gc.disable()
    gc.collect()
    gc.freeze()


@in_own_process
def test_search_frees_unreachable_cycles():
    node, slotted, cls, ring = branch(), Slotted(), type("Text", (), {"same": lambda self: self}), []
    slotted.me = slotted
    ring.append(ring)
    references = [weakref.ref(one) for one in (node, node.children[0], slotted, cls.same)]
    make_old()
    del node, slotted, cls, ring
    list(search())
    assert [reference() for reference in references] == [None] * 4
    gc.unfreeze()
    assert gc.collect() < 100


@in_own_process
def test_search_leaves_cycle_with_finalizer():
    """The finalizer may need all of its attributes."""
    node = branch(kind=Finalized)
    reference = weakref.ref(node)
    make_old()
    del node
    list(search())
    assert len(reference().children) == 3


@in_own_process
def test_search_keeps_objects_that_are_moved_or_made_between_its_steps():
    root = Node()
    root.children += [branch(root) for _ in range(40_000)]
    table = {number: [number] for number in range(3 * PIECE)}
    make_old()
    steps = 0
    for steps, _ in enumerate(search(), 1):
        root.children.append(root.children.pop(0))
        if steps % 7 == 0:
            root.children.append(branch(root))
    assert steps > 30
    assert len(root.children) == 40_000 + steps // 7
    assert all(child.parent is root and len(child.children) == 3 for child in root.children)
    assert all(table[number] == [number] for number in table)


class Loop:
    def __init__(self):
        self.later = []

    def call_later(self, seconds, action):
        self.later.append(action)
        return self

    def cancel(self):
        pass


@in_own_process
def test_search_begins_once_number_of_objects_may_have_doubled():
    loop = Loop()
    collector = GarbageCollector(loop)
    collector.start()
    collector.search_if_due()
    assert not loop.later
    for _ in range(60):
        _replaced_next_time = [branch() for _ in range(1_500)]
        gc.collect()
        collector.search_if_due()
        while loop.later:
            loop.later.pop()()
        assert gc.get_freeze_count() < 3 * SLACK
    collector.stop()
