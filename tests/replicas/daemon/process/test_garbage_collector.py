# SPDX-License-Identifier: Apache-2.0
"""Incremental garbage collection frees old reference cycles and nothing that is reachable."""

from __future__ import annotations

import subprocess
import sys

SEARCHED = """
import gc, sys, weakref
from replicas.daemon.process.garbage_collector import PIECE, search

class Node:
    def __init__(self, parent=None): self.parent, self.children = parent, []
class Slotted:
    __slots__ = ("__weakref__", "me")
class Closing(Node):
    def __del__(self): pass

def branch(parent, kind=Node):
    node = kind(parent)
    node.children += [kind(node) for _ in range(3)]
    return node

root = Node()
root.children += [branch(root) for _ in range(40_000)]
table = {number: [number] for number in range(3 * PIECE)}
ring = []; ring.append(ring)
slotted = Slotted(); slotted.me = slotted
text = type("Text", (), {"same": lambda self: self})
closing = branch(None, Closing)
seen = [weakref.ref(one) for one in (root.children[5], root.children[5].children[0], slotted, text.same)]
kept = weakref.ref(closing)
gc.disable(); gc.collect(); gc.freeze()

root.children.pop(5)
count = len(gc.get_objects())
gc.unfreeze(); before = len(gc.get_objects()); gc.freeze()
del ring, slotted, text, closing
slices = 0
moving = root.children
for _ in search():
    slices += 1
    moving.append(moving.pop(0))                # the living go on, and new ones come
    moving.append(branch(root)) if slices % 7 == 0 else None
assert slices > 30, slices
assert [one() for one in seen] == [None] * 4, seen
assert kept() is not None                       # whoever wants to be told of his end may need all he has
assert len(root.children) == 39_999 + slices // 7
assert all(child.parent is root and len(child.children) == 3 for child in root.children)
assert all(table[number] == [number] for number in table)
gc.unfreeze()
kept = None
assert gc.collect() < 100, "it was all found"
print("fine")
"""

THRESHOLD = """
import gc
from replicas.daemon.process import garbage_collector

class Loop:
    later = []
    def call_later(self, seconds, action): self.later.append(action); return self
    def cancel(self): pass

class Node: pass

def ring():
    first, second = Node(), Node()
    first.other, second.other = second, first
    return first

loop = Loop()
watch = garbage_collector.GarbageCollector(loop)
watch.start()
watch.search_if_due()
assert not loop.later, "nothing has grown since"
most = 0
for round in range(60):
    kept = [ring() for _ in range(5_000)]       # as old as anything, and then gone
    gc.collect()
    watch.search_if_due()
    while loop.later: loop.later.pop()()
    most = max(most, gc.get_freeze_count())
assert most < 3 * garbage_collector.SLACK, most
watch.stop()
print("fine")
"""


def run(program: str) -> str:
    """Runs the code in its own process, since the collector affects all objects."""
    return subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True).stdout


def test_incremental_collection_frees_only_unreachable_cycles() -> None:
    assert run(SEARCHED) == "fine\n"


def test_collection_threshold_scales_with_live_objects() -> None:
    """A full collection begins only once the number of objects may have doubled."""
    assert run(THRESHOLD) == "fine\n"
