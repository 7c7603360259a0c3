# SPDX-License-Identifier: Apache-2.0
"""The strongly connected components of a directed graph, computed in small steps."""

from collections.abc import Collection, Generator, Iterator, Mapping

__all__ = ["Steps", "strong_components"]


type Steps[T] = Generator[None, None, T]
"""A computation that yields after each small step, so that the replica can serve in between, and returns a T."""


def strong_components[Node](
    successors: Mapping[Node, list[Node]], predecessors: Mapping[Node, list[Node]]
) -> Steps[list[list[Node]]]:
    """Returns the components of the subgraph whose nodes are the keys of `predecessors`, by Kosaraju's algorithm.

    Each of those nodes must also be a key of `successors`, and none may be None. Edges to other nodes are ignored.
    """
    finished = yield from _postorder(nodes=predecessors.keys(), edges=successors)
    components = []
    unseen = set(predecessors)
    for root in reversed(finished):
        if root not in unseen:
            continue
        unseen.remove(root)
        component = [root]
        for member in component:  # the list grows meanwhile
            for predecessor in predecessors[member]:
                if predecessor in unseen:
                    unseen.remove(predecessor)
                    component.append(predecessor)
            yield
        components.append(component)
    return components


def _postorder[Node](nodes: Collection[Node], edges: Mapping[Node, list[Node]]) -> Steps[list[Node]]:
    """The nodes in the order in which a depth-first search among them finishes each."""
    finished: list[Node] = []
    unseen = set(nodes)
    # None stands for a root that has an edge to every node.
    path: list[tuple[Node | None, Iterator[Node]]] = [(None, iter(nodes))]
    while path:
        node, successors = path[-1]
        successor = next(successors, None)
        if successor is None:
            path.pop()
            if node is not None:
                finished.append(node)
        elif successor in unseen:
            unseen.remove(successor)
            path.append((successor, iter(edges[successor])))
        yield
    return finished
