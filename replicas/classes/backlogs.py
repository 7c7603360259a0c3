# SPDX-License-Identifier: Apache-2.0
"""Keeps the items of a large ready-made object in a table, so that a call pays only for those that it touches.

The worker puts a `TableSequence` in the place of the object's deque, list or tuple, and a `TreeNode` in that of its
tree. They offer just what the ready-made classes use, so a user's subclass keeps the real thing.

Stored data names this module and the attributes of both classes, so they cannot be renamed. A worker of release
0.14.0 lacks the module, and so cannot load such an object.
"""

import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, Self

from dthreading.wire.classes.program import READY

_STACK: Final = f"{READY}.Stack"
_TREE: Final = f"{READY}.BinaryTree"

ITEM_ATTRIBUTES: Final = {
    f"{READY}.JobManager": ("_waiting", "_failed_jobs"),
    f"{READY}.Log": ("_entries",),
    _STACK: ("_items",),
    _TREE: ("_root",),
}
"""By class, the attributes that hold its items."""

type _Table = dict[Any, Any]


class TableSequence:
    """A sequence whose items are in `table`, by their positions."""

    def __init__(self, table: _Table) -> None:
        self.table = table
        self.first = 0

    def __len__(self) -> int:
        return len(self.table)

    def __getitem__(self, index: int) -> object:
        return self.table[self.first + index]

    def __iter__(self) -> Iterator[object]:
        return map(self.__getitem__, range(len(self)))

    def __iadd__(self, items: Iterable[object]) -> Self:
        for item in items:
            self.append(item)
        return self

    def append(self, item: object) -> None:
        """Adds the item at the end."""
        self.table[self.first + len(self)] = item

    def appendleft(self, item: object) -> None:
        """Adds the item at the beginning."""
        self.first -= 1
        self.table[self.first] = item

    def pop(self) -> object:
        """Removes and returns the last item."""
        return self.table.pop(self.first + len(self) - 1)

    def popleft(self) -> object:
        """Removes and returns the first item."""
        self.first += 1
        return self.table.pop(self.first - 1)


_KEY, _RANK, _LESS, _MORE = range(4)


class TreeNode:
    """A node of a search tree in `table`, which has (key, rank, less, more) by number. The root has the number 0.

    No node has a higher rank than its `parent`, through which it was reached. Ranks are as good as random, so the tree
    stays shallow even if the keys come in order: it is a treap.
    """

    def __init__(self, table: _Table, number: int = 0, parent: TreeNode | None = None) -> None:
        self.table = table
        self.number = number
        self.parent = parent

    @property
    def key(self) -> object:
        """The node's key."""
        return self.table[self.number][_KEY]

    @property
    def less(self) -> TreeNode | None:
        """The root of the smaller keys. Only a new leaf can be assigned, and only in the place of None."""
        return self._child(_LESS)

    @less.setter
    def less(self, leaf: Any) -> None:
        self.add(_LESS, leaf.key)

    @property
    def more(self) -> TreeNode | None:
        """The root of the greater keys. As for `less`, only a new leaf can be assigned."""
        return self._child(_MORE)

    @more.setter
    def more(self, leaf: Any) -> None:
        self.add(_MORE, leaf.key)

    def _child(self, side: int) -> TreeNode | None:
        number = self.table[self.number][side]
        return None if number is None else TreeNode(self.table, number, self)

    def add(self, side: int, key: object) -> None:
        """Adds a leaf on that side, and rotates it up as far as its rank says. Only the root stays valid."""
        table = self.table
        number = len(table)
        table[number] = _leaf(key, number)
        table[self.number] = _with(table[self.number], side, number)
        above: TreeNode | None = self
        while above is not None and table[number][_RANK] > table[above.number][_RANK]:
            child, parent = table[number], table[above.number]
            side = _LESS if parent[_LESS] == number else _MORE
            other_side = _LESS + _MORE - side
            # The two swap their numbers, so that nothing above them changes.
            table[number] = _with(parent, side, child[other_side])
            table[above.number] = _with(child, other_side, number)
            number, above = above.number, above.parent


def _leaf(key: object, number: int) -> tuple[object, ...]:
    """Returns the row of a new leaf. Its rank is a hash of its number, so that it is the same in every worker."""
    return key, zlib.crc32(b"%d" % (number * 2654435761)), None, None


def _with(row: tuple[object, ...], side: int, number: object) -> tuple[object, ...]:
    """Returns a copy of the row with another child on that side."""
    return *row[:side], number, *row[side + 1 :]


def _tree_of(root: Any, table: _Table) -> TreeNode:
    """Copies a tree of the class's own nodes. It compares no keys: they come in order, so each is the greatest."""
    tree = TreeNode(table)
    above: list[Any] = []
    node = root
    while above or node is not None:
        while node is not None:
            above.append(node)
            node = node.less
        node = above.pop()
        if table:
            last = tree
            while (more := last.more) is not None:
                last = more
            last.add(_MORE, node.key)
        else:
            table[0] = _leaf(node.key, 0)
        node = node.more
    return tree


def _names_to_move(class_name: str, state: dict[str, Any]) -> list[str]:
    names = [name for name in ITEM_ATTRIBUTES[class_name] if state.get(name)]
    return [name for name in names if not isinstance(state[name], TableSequence | TreeNode)]


def items_outside_tables(class_name: str, state: dict[str, Any]) -> int:
    """Returns how many items `move_to_tables` would move."""
    return sum(
        state["_size"] if class_name == _TREE else len(state[name]) for name in _names_to_move(class_name, state)
    )


def move_to_tables(class_name: str, state: dict[str, Any], new_table: Callable[[], _Table]) -> bool:
    """Moves the items in the attributes `state` of an object of that class to tables. Returns whether any has moved."""
    names = _names_to_move(class_name, state)
    for name in names:
        if class_name == _TREE:
            state[name] = _tree_of(state[name], new_table())
        else:
            sequence = TableSequence(new_table())
            sequence += state[name]
            state[name] = sequence
    return bool(names)


def drop_if_empty(class_name: str, state: dict[str, Any]) -> None:
    """Makes an empty stack equal to a new one again, so that the group can drop it."""
    if class_name == _STACK and not state["_items"]:
        state["_items"] = []
