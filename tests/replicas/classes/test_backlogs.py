# SPDX-License-Identifier: Apache-2.0
"""Large ready-made objects, whose items the worker keeps in tables."""

import random
from typing import Any

import pytest

from dthreading.objects.bundling.bundler import plain_class
from dthreading.objects.ready import BinaryTree, JobManager, Log, Stack
from dthreading.wire.classes.program import READY
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.backlogs import TreeNode, move_to_tables
from replicas.classes.images import TABLE_BYTES_MIN
from tests.replicas.classes.harness import Led, Plain

ADDS = {BinaryTree: "add", JobManager: "put", Log: "append", Stack: "push"}


class Ready(Led):
    """One object of a ready-made class, beside the same class as Python runs it."""

    def __init__(self, cls: type, *arguments: Any, version: int = MACHINE_VERSION) -> None:
        super().__init__(version)
        self.name = f"{READY}.{cls.__name__}"
        self.handle = self.attach(*arguments)
        self.plain = Plain(plain_class(cls), *arguments)

    def both(self, method: str, *arguments: Any) -> Any:
        result = self.say(self.handle, method, *arguments)
        result = list(result) if method == "__iter__" else result
        assert result == self.plain.call(method, *arguments, caller="1")
        return result

    @property
    def stored(self) -> Any:
        return self.object("it").pickled


def item_of(number: int) -> list[Any]:
    """It is mutable, so a table has to find out that nothing else refers to it."""
    return [number, str(number) * 200]


@pytest.mark.parametrize("cls", ADDS)
def test_call_pickles_little_beside_a_backlog(cls: type) -> None:
    ready = Ready(cls)
    for number in range(300):
        ready.both(ADDS[cls], item_of(number))
    assert len(ready.stored.image) < 1000
    ready.again()
    before = len(ready.log)
    ready.both(ADDS[cls], item_of(300))
    assert ready.logged_since(before) < TABLE_BYTES_MIN


def test_stack_keeps_its_order_and_is_as_new_once_empty() -> None:
    ready = Ready(Stack)
    for number in range(60):
        ready.both("push", item_of(number))
        if number % 3 == 2:
            ready.both("pop")
    ready.again()
    assert ready.stored.tables
    while ready.both("__len__"):
        ready.both("pop")
    assert ready.object("it").is_fresh


def test_log_keeps_its_last_entries() -> None:
    ready = Ready(Log, 40)
    first = ready.say(ready.handle, "append", item_of(0))
    for number in range(1, 100):
        ready.say(ready.handle, "append", item_of(number))
    ready.again()
    assert ready.stored.tables
    for start, numbers in (0, range(60, 65)), (70, range(70, 75)), (98, range(98, 100)):
        assert ready.say(ready.handle, "read", first + start, 5) == [(first + one, item_of(one)) for one in numbers]


def test_late_jobs_go_to_the_front_and_then_fail() -> None:
    ready = Ready(JobManager, 10, 2)
    for number in range(60):
        ready.say(ready.handle, "put", item_of(number))
    for first in 0, 0, 25, 25:
        assert [ready.say(ready.handle, "take")[1] for _ in range(25)] == [item_of(first + one) for one in range(25)]
        ready.go_on(11)
        ready.again()
    assert len(ready.stored.image) < 1000
    assert ready.say(ready.handle, "take_failed") == [item_of(number) for number in range(50)]
    assert (ready.say(ready.handle, "failed"), ready.say(ready.handle, "take")[1]) == ([], item_of(50))


def test_tree_keeps_its_keys_in_order_and_undoes_a_key_that_does_not_compare() -> None:
    ready, rng = Ready(BinaryTree), random.Random(1)
    for _ in range(200):
        ready.both("add", item_of(rng.randrange(150)))
    with pytest.raises(TypeError):
        ready.both("add", "text")
    ready.again()
    assert ready.stored.tables
    assert ready.both("__len__") == len(ready.both("__iter__"))
    assert {ready.both("__contains__", item_of(number)) for number in range(150)} == {True, False}


def test_tree_stays_shallow_if_keys_come_in_order() -> None:
    tree = plain_class(BinaryTree)()
    for key in range(5000):
        tree.add(key)
        if key == 100:
            assert move_to_tables(f"{READY}.BinaryTree", vars(tree), dict)

    def depth(node: TreeNode | None) -> int:
        return 0 if node is None else 1 + max(depth(node.less), depth(node.more))

    assert (list(tree), depth(tree._root) < 40) == ([*range(5000)], True)
