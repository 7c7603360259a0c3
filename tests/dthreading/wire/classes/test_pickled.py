# SPDX-License-Identifier: Apache-2.0
"""Pickles that refer to a replicated class's own classes by name."""

import io
import pickle
from collections import defaultdict

import pytest

from dthreading.wire.classes.pickled import Pickler, loads


def test_named_class_is_resolved_by_loading_side():
    here, there = type("Order", (), {}), type("Order", (), {})
    order = here()
    order.size = 3
    data = Pickler({id(here): "shop.Order"}).dumps(order)
    found = loads(data, {"shop.Order": there}.__getitem__)
    assert (type(found), found.size) == (there, 3)
    with pytest.raises(pickle.UnpicklingError, match=r"shop\.Order"):
        pickle.loads(data)


def test_pickler_is_reusable_also_after_error():
    pickler, shared = Pickler({}), ["shared"]
    first = pickler.dumps([shared])
    with pytest.raises(TypeError):
        pickler.dumps([shared, bytes(100_000), (n for n in ())])
    assert pickler.dumps([shared]) == first


def test_instance_that_is_hashed_in_cycle_round_trips():
    class Node:
        def __hash__(self):
            return hash(self.name)

    node = Node()
    node.name = "a"
    node.neighbors = {node}
    found = loads(Pickler({id(Node): "Node"}).dumps(node), lambda _: Node)
    assert found in found.neighbors


def test_defaultdict_keeps_class_as_factory_but_loses_function():
    typed, other = loads(Pickler({}).dumps([defaultdict(list, a=[1]), defaultdict(lambda: 0, a=1)]), {}.get)
    assert (typed.default_factory, typed) == (list, {"a": [1]})
    assert (other.default_factory, other) == (None, {"a": 1})


def test_following_pickles_complete_first():
    class Completion:
        def __reduce__(self):
            return list.append, (items, "later")

    items, file = ["first"], io.BytesIO()
    pickler = pickle.Pickler(file, 5)
    pickler.dump(items)
    pickler.dump(Completion())
    assert loads(file.getvalue(), {}.get) == ["first", "later"]
