# SPDX-License-Identifier: Apache-2.0
"""A container's value in this process's memory, and the nodes through which the program sees it.

The value consists of *parts*: plain dicts, lists and sets. The program gets *nodes*, each of which stands for a part
(see `nodes`). A node whose part has left the value becomes *local*, an ordinary value, or refuses changes if another
writer took the part out. Nodes are referred to weakly, so they form no reference cycles.

A dict, list or set that the program inserts is *loose*: it is a part that the program has directly, without a node.
Once the program has dropped it, which its reference count shows, a node can take its place.

The *content* of a part is a shallow copy of it, and a *survey* has all objects in a value by their id (see `parts`).
"""

# ruff: noqa: SLF001 - nodes, sources and proxies know each other; the underscore is for users

import sys
import weakref
from collections import Counter
from collections.abc import Callable, Container, Iterable
from typing import Final

from dthreading._client.containers.nested_values import counterparts, parts
from dthreading._client.containers.nested_values.counterparts import Pairs
from dthreading._client.containers.nested_values.nodes import NODE_OF, Node, NodeConflict, NodeSource
from dthreading._client.containers.nested_values.parts import Contents, Part, Replacer, Survey, Surveyed

__all__ = ["HeldValue"]


class HeldValue(NodeSource):
    """The value `root`, with its nodes and loose parts. The subclass `Source` writes their changes."""

    def __init__(self, root: object) -> None:
        self.root = root
        self.loose: Survey = {}
        """The loose parts, with the content that was last written."""
        self.loose_elements = 0
        """The total length of the loose parts, by which `pending_writes` limits its work."""
        self._nodes: dict[int, weakref.ref[Node]] = {}
        """The nodes, by the id of their part."""
        self._references: dict[int, int] = {}
        """The number of references to each loose part, when they were last counted."""

    # --- nodes and parts

    def _part_of(self, value: object) -> Part:
        """The part for which `value` stands if it is one of these nodes; otherwise `value` itself."""
        if isinstance(value, Node) and value._node_source is self:
            return value._node_part
        return value

    def _node(self, part_id: int) -> Node | None:
        """The node of the part with that id, if the program holds one."""
        reference = self._nodes.get(part_id)
        if reference is None:
            return None
        return reference()

    def live_nodes(self) -> list[Node]:
        """The nodes that the program holds."""
        nodes = [reference() for reference in self._nodes.copy().values()]
        return [node for node in nodes if node is not None]

    def _bind(self, node: Node, part: Part) -> None:
        """Makes `node` stand for `part`, and hand its changes to this object."""
        node._node_mark_stored()
        node._node_source = self
        node._node_part = part
        node._node_conflict = None
        if node._node_popped_from or node._node_rebuilt_in:
            node._node_popped_from = None
            node._node_rebuilt_in = None
        self._nodes[id(part)] = weakref.ref(node)

    def with_nodes(self, value: object, also_loose: Container[int] = ()) -> object:
        """Returns `value` as the program gets it: with nodes in place of its parts.

        Loose parts are returned as they are, and so are the parts whose ids are in `also_loose`.
        """
        return self._map_to_nodes(lambda node_of: parts.map_value(value, node_of), also_loose)

    def _content_with_nodes(self, content: Part) -> Part:
        return self._map_to_nodes(lambda node_of: parts.map_content(content, node_of))

    def _map_to_nodes[T](self, function: Callable[[Replacer], T], also_loose: Container[int] = ()) -> T:
        """Calls `function` with a replacer that gives each part's node, and then fills the nodes that are new."""
        new: dict[int, Node] = {}
        unfilled: list[tuple[Node, Part]] = []

        def node_of(part: object) -> object:
            if type(part) not in NODE_OF:
                return part
            part_id = id(part)
            if part_id in self.loose or part_id in also_loose:
                return part
            node = new.get(part_id)
            if node is None and part_id in self._nodes:
                node = self._node(part_id)
            if node is None:
                node = NODE_OF[type(part)]()
                new[part_id] = node
                unfilled.append((node, part))
            return node

        result = function(node_of)
        for node, part in unfilled:  # `node_of` appends to the list during the loop
            type(part).__init__(node, parts.map_content(part, node_of))  # nobody else has the node yet
        for node, part in unfilled:  # last, so that an interrupt leaves no empty node to be found
            self._bind(node, part)
        return result

    def _set_content(self, node: Node, content: Part) -> None:
        """Gives a node and its part the content that has just been written."""
        parts.fill(node._node_part, parts.map_content(content, self._part_of))
        # Mapping rebuilds the tuples. `_replace_unreferenced` would miscount the references from a shared one.
        node._node_refill(parts.map_content(content, parts.identity))
        node._node_conflict = None

    def _survey(self, contents: Contents | None = None) -> Survey:
        return parts.survey(self.root, self._part_of, contents)

    def classify(self, surveyed: Survey, inserted: Iterable[object]) -> None:
        """Works out which parts are loose, after the program has put the `inserted` objects into the value.

        It walks those objects and the parts that were loose before. A local node among them is bound again, and its new
        part is added to `surveyed`, the survey of the whole value. Any other part is loose.
        """
        pending = list(inserted)
        pending += [part for part_id, (part, _) in self.loose.items() if part_id in surveyed]
        loose: Survey = {}
        bound: list[Part] = []
        for child in pending:  # the list grows during the loop
            part_id = id(child)
            if part_id not in surveyed or part_id in loose:  # it is not in the value, or was visited already
                continue
            if self._part_of(child) is not child:  # it is one of this value's nodes
                continue
            content = surveyed[part_id].content
            if content is None:  # it is not a dict, list or set
                continue
            if isinstance(child, Node) and child._node_is_local():
                self._bind(child, content)
                surveyed[id(content)] = Surveyed(content, content)
                bound.append(content)
            else:
                loose[part_id] = Surveyed(child, content)
            pending += parts.children(content)
        for part in bound:  # these are copies of nodes, so they still contain nodes in place of parts
            parts.fill(part, parts.map_content(part, self._part_of))
        self.root = self._part_of(self.root)
        self._set_loose(loose)

    def _set_loose(self, loose: Survey) -> None:
        self.loose = loose
        self._references = {}
        self.loose_elements = sum(len(content) for _, content in loose.values())

    def _detach_nodes(self, surveyed: Survey, conflict: NodeConflict | None = None) -> None:
        """Detaches the nodes whose parts have left the value. They become local, unless there is a `conflict`."""
        for part_id in self._nodes.keys() - surveyed.keys():
            if (node := self._node(part_id)) is not None:
                node._node_conflict = conflict
                if conflict is None:
                    node._node_source = None
            del self._nodes[part_id]

    # --- other versions of the value

    def match(self, value: object, unwritten: Container[int] = ()) -> Pairs:
        """Matches the parts of `value`, another version of the value, with the present ones.

        The nodes of lists that differ get a conflict. `unwritten` has the ids of the loose parts with pending changes.
        """
        matching = counterparts.Matching(self._part_of, parts.contents_of(self.loose), unwritten)
        matching.run(value, self.root)
        for part in matching.changed_lists:
            if (node := self._node(id(part))) is not None:
                node._node_conflict = NodeConflict.LIST_CHANGED
        return matching.pairs

    def _adopt(self, value: object, pairs: Pairs, unwritten: Iterable[int] = ()) -> Survey:
        """Makes `value` the root, and returns its survey.

        A part that has a counterpart in `pairs` is refilled in place, so that its node stays valid. The loose parts
        whose ids are in `unwritten` have pending changes, and are left alone.
        """
        last_written = {part_id: self.loose[part_id].content for part_id in unwritten}
        new = parts.contents_of(parts.survey(value))
        # By the id of each new part, the part that takes its content: its counterpart, or else an empty one.
        targets = {part_id: pairs[part_id].old for part_id in new if part_id in pairs}
        targets |= {part_id: type(content)() for part_id, content in new.items() if part_id not in pairs}

        def target_of(child: object) -> object:
            return targets.get(id(child), child)

        def new_part_of(child: object) -> object:
            return self._part_of(target_of(child))

        for part_id, content in new.items():
            part = self._part_of(targets[part_id])
            if id(part) not in self.loose:
                parts.fill(part, parts.map_content(content, new_part_of))
            elif id(part) not in last_written:
                parts.fill(part, parts.map_content(content, target_of))  # the program has it, so nodes stay in it
        self.root = parts.map_value(value, new_part_of)
        surveyed = self._survey(last_written)  # so that the pending changes still show as differences
        self.classify(surveyed, ())
        return surveyed

    # --- loose parts

    def _unwritten(self) -> set[int]:
        """The ids of the loose parts that have changed since they were written."""
        return {part_id for part_id, (part, content) in self.loose.items() if not parts.has_content(part, content)}

    def _have_lost_references(self, loose: Survey) -> bool:
        """Whether one of these parts has fewer references than at the last count, or was never counted."""
        return any(
            count < self._references.get(part_id, sys.maxsize) for part_id, count in _reference_counts(loose).items()
        )

    def _replace_unreferenced(self) -> None:
        """Replaces by nodes the loose parts that the program no longer has, the outermost first.

        A part is dropped if all references to it come from the value's other parts and its nodes. No variable here
        may refer to a loose part, since that would count as a reference of the program's.
        """
        while self._have_lost_references(self.loose):
            own = self._own_parts()
            internal = self._count_references_from(own)
            self._references = _reference_counts(self.loose)
            dropped = {part_id for part_id, count in self._references.items() if count == internal[part_id]}
            if dropped:  # saves comparing all loose parts
                dropped -= self._unwritten()  # replacing these would lose their changes
            if dropped:
                self._replace_loose(dropped, own)

    def _own_parts(self) -> list[Part]:
        """The parts that are not empty, and can be reached from the root without passing through a loose one."""
        surveyed = self._survey(dict.fromkeys(self.loose, ()))  # as if the loose parts were empty
        return [part for part, content in surveyed.values() if content]

    def _count_references_from(self, own: list[Part]) -> Counter[int]:
        """Counts by id the references that objects get from the root, the parts in `own`, and the nodes."""
        contents = [(self.root,), *own]
        for node in self.live_nodes():
            contents += parts.shallow_copy(node), node._node_stored
        return Counter(map(id, parts.children(*contents)))

    def _replace_loose(self, dropped: set[int], own: list[Part]) -> None:
        """Replaces the loose parts with these ids by their contents, in the other parts, `own`, and in the nodes."""
        new = {part_id: self.loose[part_id].content for part_id in dropped}

        def new_part_of(child: object) -> object:
            return new.get(id(child), self._part_of(child))

        self._set_loose({part_id: item for part_id, item in self.loose.items() if part_id not in new})
        for part in *parts.containing(dropped, own), *new.values():
            parts.fill(part, parts.map_content(part, new_part_of))
        self.root = parts.map_value(self.root, new_part_of)
        for node in parts.containing(dropped, self.live_nodes()):
            node._node_refill(self._content_with_nodes(parts.map_content(parts.shallow_copy(node), new_part_of)))


def _raw_reference_counts(surveyed: Survey) -> dict[int, int]:
    return {value_id: sys.getrefcount(item.value) for value_id, item in surveyed.items()}


_UNREFERENCED: Final = _raw_reference_counts({0: Surveyed([], None)})[0]
"""What `_raw_reference_counts` gives for an object that only its survey refers to."""


def _reference_counts(surveyed: Survey) -> dict[int, int]:
    """The references to each object, other than the survey's own."""
    return {value_id: count - _UNREFERENCED for value_id, count in _raw_reference_counts(surveyed).items()}
