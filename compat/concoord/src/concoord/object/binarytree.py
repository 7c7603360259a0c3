# SPDX-License-Identifier: Apache-2.0
"""A search tree. Each method takes a `root`: None stands for the tree that the replicas keep, and so does what
`insert` returns. Nodes stay with the replicas.
"""

from dataclasses import dataclass
from typing import Any


@dataclass
class _Node:
    data: Any
    left: _Node | None = None
    right: _Node | None = None


class BinaryTree:
    def __init__(self) -> None:
        self.root: _Node | None = None

    def add_node(self, data: Any) -> None:
        self.root = _with(self.root, _Node(data))

    def insert(self, root: None, data: Any) -> None:
        self.add_node(data)

    def find(self, root: None, target: Any) -> bool:
        return self._search(target)[1] is not None

    def delete(self, root: None, target: Any) -> bool:
        """Deletes a value. Returns False if it was not there."""
        parent, node = self._search(target)
        if node is None:
            return False
        rest = node.left if node.right is None else _with(node.left, node.right)
        if parent is None:
            self.root = rest
        elif parent.left is node:
            parent.left = rest
        else:
            parent.right = rest
        return True

    def get_min(self, root: None = None) -> Any:
        return min(node.data for level in self._levels() for node in level)

    def get_max(self, root: None = None) -> Any:
        return max(node.data for level in self._levels() for node in level)

    def get_depth(self, root: None = None) -> int:
        return len(self._levels())

    def get_size(self, root: None = None) -> int:
        return sum(map(len, self._levels()))

    def __str__(self) -> str:
        return str(sorted(node.data for level in self._levels() for node in level))

    def _search(self, target: Any) -> tuple[_Node | None, _Node | None]:
        parent, node = None, self.root
        while node is not None and node.data != target:
            parent, node = node, node.left if target < node.data else node.right
        return parent, node

    def _levels(self) -> list[list[_Node]]:
        levels, level = [], [self.root]
        while nodes := [node for node in level if node is not None]:
            levels.append(nodes)
            level = [child for node in nodes for child in (node.left, node.right)]
        return levels


def _with(root: _Node | None, new: _Node) -> _Node:
    """Returns the tree with that node and its subtree inserted."""
    node = root
    while node is not None:
        if new.data <= node.data:
            node.left, node = node.left or new, node.left
        else:
            node.right, node = node.right or new, node.right
    return root or new
