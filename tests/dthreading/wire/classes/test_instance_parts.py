# SPDX-License-Identifier: Apache-2.0
"""Taking instances apart and rebuilding them without running their methods."""

from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass

import pytest

from dthreading.wire.classes.instance_parts import begun, decompose, filled, is_immutable, needs_decomposing, state_of


@dataclass(frozen=True)
class Frozen:
    value: object


def rebuilt(value):
    parts = decompose(value)
    made = begun(type(value), parts.argument, parts.early)
    if parts.state is not None:
        filled(made, parts.state)
    return made


def test_state_of_reads_dict_and_assigned_slots_of_all_bases():
    class Base:
        __slots__ = ("__private", "public", "unset")

        def __init__(self):
            self.public, self.__private = 1, 2

    class Derived(Base):
        pass

    value = Derived()
    value.extra = 3
    assert state_of(value) == {"public": 1, "_Base__private": 2, "extra": 3}


@pytest.mark.parametrize(
    ("base", "arguments"),
    [
        *((base, ([1, 2],)) for base in (list, set, tuple, frozenset, bytes)),
        *((base, ("7",)) for base in (str, int, float)),
        *((base, ({"b": 1, "a": 2},)) for base in (dict, OrderedDict)),
        (deque, ([1, 2], 5)),
        (defaultdict, (list, {"a": [1]})),
    ],
)
def test_subclass_of_builtin_is_rebuilt_without_running_its_methods(base, arguments):
    cls = type("Sub", (base,), {})
    value = cls(*arguments)
    value.notes = ["kept"]
    for name in "__init__", "__setattr__", "__setitem__", "append", "extend", "add", "update":
        setattr(cls, name, lambda *_, name=name: pytest.fail(f"{name} was called"))
    copy = rebuilt(value)
    assert (type(copy), repr(copy), copy.notes) == (cls, repr(value), ["kept"])


def test_instance_can_be_hashed_before_it_is_filled():
    class Node:
        def __hash__(self):
            return hash(tuple(self.path))

    node = Node()
    node.path, node.neighbors = ["a"], []
    parts = decompose(node)
    made = begun(Node, parts.argument, parts.early)
    assert hash(made) == hash(node)
    assert not hasattr(made, "neighbors")


@pytest.mark.parametrize(
    ("base", "members", "expected"),
    [(object, [], False), (object, ["__getattr__"], True), (dict, [], True), (dict, ["__reduce__"], False)],
)
def test_needs_decomposing_if_pickle_would_run_methods_and_class_has_no_hooks(base, members, expected):
    cls = type("Own", (base,), dict.fromkeys(members, print))
    assert needs_decomposing(cls, {id(cls)}) is expected
    assert not needs_decomposing(cls, ())


def test_is_immutable_looks_inside_tuples_dataclasses_and_functions():
    state = []
    assert all(map(is_immutable, [1, (1, ("a",)), Frozen(1), Frozen, len, rebuilt]))
    assert not any(map(is_immutable, [[], (1, []), Frozen([]), state.append, lambda: state, object()]))
