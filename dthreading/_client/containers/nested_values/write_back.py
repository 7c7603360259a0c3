# SPDX-License-Identifier: Apache-2.0
"""Holds this process's copy of a container's value, and writes the program's changes of it back.

A `Source` is the copy of one entry's value. It consists of *parts*, which are plain dicts, lists and sets. The program
gets *nodes*, each of which stands for a part (see `nodes.py`). The package's docstring defines the other words.

**Writing.** Two processes read `jobs["a"]`, and each appends a line to its "log". If each simply stored its copy, one
line would be lost. So a change is made on a copy of the node, and the whole value is written by compare-and-set. After
a conflict, the source takes in the other writer's value, and repeats the call on that. A call that cannot be repeated
safely, such as `del log[3]` on a list that has changed, is refused. A change that only adds is first tried without a
read.

Invariant: a node takes its new content only after the write has succeeded. So a call that raises leaves it as it was.

**Following other writers.** After `log = jobs["a"]["log"]`, `log` should still refer to that list once the source has
taken in a newer value. Decoding creates new objects, so `Matching` finds the list again by its position, and the old
part is refilled in place. A node whose part another writer has removed refuses changes. If this process has removed it,
the node becomes an ordinary value. The containers report their own removals to `registry.py`, so that only another
process's write is a conflict.

**Loose parts.** A dict, list or set that the program inserts has no node, and cannot report its changes. So `flush`
compares it with its last written content, at the moments that `process/pending_writes.py` chooses. Once the program has
dropped the object, which its reference count shows, a node takes its place. The changes of an opaque object, such as a
user's instance, are normally not written, and only cause a warning (see `lost_changes.py`).

A source refers to its nodes weakly, so they form no reference cycles.
"""

# ruff: noqa: SLF001 - nodes, sources and proxies know each other; the underscore is for users

import _thread
import functools
import os
import sys
import weakref
from collections import Counter
from collections.abc import Callable, Container, Iterable
from typing import Any, Final, NamedTuple, Protocol

from dthreading._client.containers import read_modify_write
from dthreading._client.containers.nested_values import lost_changes, parts
from dthreading._client.containers.nested_values.nodes import (
    NODE_OF,
    MethodCall,
    NestedList,
    Node,
    NodeConflict,
    NodeSource,
)
from dthreading._client.containers.nested_values.parts import BASE_OF, PLAIN, Contents, Part, Replacer, Survey, Surveyed
from dthreading._client.containers.operations import UNKNOWN_VERSION, Row, Steps
from dthreading._client.holds import direct_changes
from dthreading._client.process import deadlines, logger, pending_writes
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.session.calls import Target
from dthreading._client.transport import runtime
from dthreading._system.os_calls import getpid
from dthreading.errors import DThreadingError
lazy from dthreading._client.transport import outages

# --- matching two copies of a value


class PartPair(NamedTuple):
    """A part of the new copy, and its counterpart."""

    new: Part
    """The new part is stored here so that its id is not reused."""
    old: Part


type Pairs = dict[int, PartPair]
"""The matched pairs, by the id of their new part."""


class _Candidate(NamedTuple):
    """The objects that the new and the old copy have at the same position."""

    new: Any
    old: Any
    is_equal: bool
    """Whether the two are known to be equal, because something that contains them is."""


class Matching:
    """Finds the corresponding parts of two copies of a value.

    The values of dicts correspond by key. The elements of lists and tuples correspond by index, but only if the two
    sequences are equal, since a change may have moved them.

    Args:
        resolve: returns what a node stands for.
        written: the last written contents of the loose parts, which are compared instead of their present contents.
        unwritten: the ids of the loose parts that have changed since they were written. Such a part is paired only
            with a new part that equals its written content.

    """

    def __init__(self, resolve: Callable[[object], Part], written: Contents, unwritten: Container[int]) -> None:
        self._resolve = resolve
        self._written = written
        self._unwritten = unwritten
        self._paired_old_ids: set[int] = set()
        self.pairs: Pairs = {}
        self.changed_lists: list[Part] = []
        """The old lists whose counterparts have other elements."""

    def run(self, new: object, old: object) -> None:
        """Fills `pairs` and `changed_lists` for two copies of a value."""
        pending = [_Candidate(new, old, is_equal=False)]
        for candidate in pending:  # breadth first: the loop appends to this list
            pending += self._match(candidate)

    def _match(self, candidate: _Candidate) -> list[_Candidate]:
        """Pairs the candidate's two objects if they correspond, and returns the candidates among their children."""
        new, old, is_equal = candidate
        part = self._resolve(old)
        kind = BASE_OF.get(type(part), type(part))
        if type(new) is not kind or kind not in {*PLAIN, tuple}:
            return []
        # A value may contain a part twice, or be cyclic. Each part is paired only once.
        if id(new) in self.pairs or id(part) in self._paired_old_ids:
            return []
        is_unwritten = id(part) in self._unwritten
        # Comparing is costly, and a dict's values are matched by key whether or not the dict has changed.
        needs_comparison = kind is not dict or is_unwritten
        if needs_comparison and not is_equal:
            is_equal = self._equals_written(new, part)
        if is_unwritten and not is_equal:
            return []

        if kind is not tuple:  # a tuple is not a part, but may contain parts
            self.pairs[id(new)] = PartPair(new, old)
            self._paired_old_ids.add(id(part))
        content = self._written.get(id(part), part)
        if kind is dict:
            return [_Candidate(new[key], content[key], is_equal) for key in new if key in content]
        if is_equal and kind is not set:
            return [_Candidate(one, other, is_equal) for one, other in zip(new, content, strict=False)]
        if kind is list:
            self.changed_lists.append(part)
        return []

    def _equals_written(self, new: Part, part: Part) -> bool:
        """Returns whether `new` equals the old `part` as it was last written."""
        surveyed = parts.survey(part, self._resolve, self._written)
        return parts.is_equal(new, parts.deep_copy(part, surveyed, self._resolve))


def replaced_parts(value: Part, root: Part, pairs: Pairs) -> list[Part]:
    """Returns the old parts that the function of a `change()` has replaced by extended copies, as in `log + [line]`.

    `root` is the old value, and `value` is the function's result. `pairs` matches the function's argument with `root`,
    so a part of `value` that is not in `pairs` was created by the function.
    """
    replaced = []
    seen = set()
    pending = [(value, root)]
    for new, old in pending:  # breadth first: the loop appends to this list
        kind = type(new)
        are_same_kind_of_part = kind in PLAIN and kind is type(old)
        if not are_same_kind_of_part or id(new) in seen:
            continue
        seen.add(id(new))
        if id(new) not in pairs:
            if not _extends(new, old):
                continue
            replaced.append(old)
        if kind is dict:
            pending += [(new[key], old[key]) for key in new if key in old]
    return replaced


def _extends(new: Part, old: Part) -> bool:
    """Returns whether `new` is not empty, and has all keys or elements of `old`. A list must begin with them."""
    if not new:
        return False
    if type(new) is list:
        return parts.is_equal(new[: len(old)], old)
    return all(key in new for key in old)


# --- counting the references to loose parts


def _raw_reference_counts(surveyed: Survey) -> dict[int, int]:
    return {value_id: sys.getrefcount(item.value) for value_id, item in surveyed.items()}


_UNREFERENCED: Final = _raw_reference_counts({0: Surveyed([], None)})[0]
"""The count that `_raw_reference_counts` gives for an object that only its survey refers to."""


def _reference_counts(surveyed: Survey) -> dict[int, int]:
    """Returns the number of references to each object, other than the survey's own."""
    return {value_id: count - _UNREFERENCED for value_id, count in _raw_reference_counts(surveyed).items()}


# --- the source

reads: Final[dict[int, set[Source]]] = {}
"""For each read in progress, the sources that have written since it began.

The set keeps them alive, so that a read whose answer is older than their writes still finds them. The containers add
and remove their sets directly, since an interrupt could skip a removal that took a call.
"""


class _ThreadState(_thread._local):
    is_writing = False
    """Whether this thread has the lock of a source for a write, so that it must not wait for another's."""


_this_thread: Final = _ThreadState()


class _SentWrite(NamedTuple):
    """A write whose outcome is not known."""

    body: bytes
    loose: Contents
    """The contents of the loose parts in that write."""


class _Attempt:
    """The latest attempt of a compare-and-set. Each attempt sets all fields, so the successful one remains."""

    __slots__ = ("base", "contents", "surveyed")

    base: Row
    """The entry that the attempt replaces."""
    contents: Contents
    """The new content of the part that the attempt changes, if any."""
    surveyed: Survey
    """The survey of the new value."""


class _Outcome:
    """The result of the program's call in the latest attempt."""

    result: object = None
    content: object = None
    """For a loose part, the copy that the call has changed."""


def _no_change() -> Contents:
    return {}


class SourceContainer(Protocol):
    """The container that a value was read from."""

    target: Target
    is_resolved: bool

    def resolve(self) -> None: ...
    def drive[T](self, work: Steps[T]) -> T: ...
    def encode_value(self, value: object) -> bytes: ...
    def decode(self, body: bytes) -> object: ...


class HeldEntry:
    """An entry of which this process holds values. It has several sources if others have changed it between reads."""

    __slots__ = ("__weakref__", "is_released", "latest", "siblings", "with_loose")

    def __init__(self, siblings: object) -> None:
        self.siblings = siblings
        """The container's table of held entries. `registry.py` refers to it weakly, so this keeps it alive."""
        self.latest: Callable[[], Source | None] = lambda: None
        """A weak reference to the entry's newest source."""
        self.with_loose: dict[weakref.ref[Source], None] = {}
        """The entry's sources that have had loose parts. The latest need not be among them."""
        self.is_released = False
        """Whether this process has removed or replaced the entry."""


class Source(NodeSource):
    """The copy that this process has of one entry's value, with its nodes and its loose parts.

    A write holds `lock` throughout. The lock is reentrant, so a signal handler or a greenlet may still use the source
    in the middle of a write. The writer notices that by `row` having been replaced.

    Args:
        owner: the proxy of the container.
        entry: the registry's record of the entry.
        row: the entry as it was last read or written.
        root: the decoded value.

    """

    def __init__(self, owner: SourceContainer, entry: HeldEntry, row: Row, root: object) -> None:
        self.root = root
        self.loose: Survey = {}
        """The loose parts, with the content that was last written."""
        self.loose_elements = 0
        """The total length of the loose parts, by which `pending_writes` limits its work."""
        self._nodes: dict[int, weakref.ref[Node]] = {}
        """The nodes, by the id of their part."""
        self._references: dict[int, int] = {}
        """The number of references to each loose part, when they were last counted."""
        self.owner = owner
        self.entry = entry
        self.row = row
        self.is_current = True
        """Whether the nodes show the value of `row`, so that another read may return them."""
        self._writing_pid: int | None = None
        """The pid during a compare-and-set. A flag would stay set in a child that another thread forks meanwhile."""
        self._sent: _SentWrite | None = None
        """The write in progress, or the last one if it was interrupted."""
        self._recheck_opaque = False
        """Whether the next `flush` also compares the opaque objects, because `change_loose` has written some.

        In `log.append(step); step.done = True`, a loose `log` is written by the next flush, with the edited step.
        `job["log"].append(step)` writes at once, and this flag gives it the same outcome.
        """
        self._locks: dict[int, InternalLock] = {}
        """The `lock` of each process, by pid."""
        entry.latest = weakref.ref(self)

    @property
    def is_released(self) -> bool:
        """Whether this process has removed or replaced the entry, so that nothing is written any more."""
        return self.entry.is_released

    @property
    def label(self) -> str:
        """The container, as messages name it."""
        return str(self.owner.target)

    @property
    def lock(self) -> InternalLock:
        """The lock that guards this source. A forked child gets a new one, since the parent's may be held."""
        pid = getpid()
        lock = self._locks.get(pid)
        if lock is None:
            lock = self._locks.setdefault(pid, InternalLock())
        return lock

    def _refusal(self, reason: str) -> RuntimeError:
        return RuntimeError(
            f"this value was read from {self.label}, and {reason}, so the change was not made. Read it again, use"
            " change(), or change a copy() of it"
        )

    def _encode(self, surveyed: Survey) -> bytes:
        return self.owner.encode_value(parts.deep_copy(self.root, surveyed, self._part_of))

    # --- nodes and parts

    def _part_of(self, value: object) -> Part:
        """Returns the part for which `value` stands if it is one of this source's nodes, and otherwise `value`."""
        if isinstance(value, Node) and value._node_source is self:
            return value._node_part
        return value

    def _node(self, part_id: int) -> Node | None:
        """Returns the node of the part with that id, if the program holds one."""
        reference = self._nodes.get(part_id)
        if reference is None:
            return None
        return reference()

    def live_nodes(self) -> list[Node]:
        """Returns the nodes that the program holds."""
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
        if loose:
            # The callback removes the key when this source is collected.
            self.entry.with_loose[weakref.ref(self, self.entry.with_loose.pop)] = None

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
        matching = Matching(self._part_of, parts.contents_of(self.loose), unwritten)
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

    # --- replacing loose parts by nodes

    def _unwritten(self) -> set[int]:
        """Returns the ids of the loose parts that have changed since they were written."""
        return {part_id for part_id, (part, content) in self.loose.items() if not parts.has_content(part, content)}

    def _have_lost_references(self, loose: Survey) -> bool:
        """Returns whether one of these parts has fewer references than at the last count, or was never counted."""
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
        """Returns the parts that are not empty, and can be reached from the root without passing a loose one."""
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

    # --- writing

    def change(self, node: Node, call: MethodCall) -> object:
        """Makes a call that changes a node, writes the new value, and returns the result of the call.

        Each attempt makes the call on a fresh copy, so the node stays as it was if the call or the write fails.
        """
        outcome = _Outcome()
        self._write_earlier_changes()
        with self.lock:
            if node._node_source is not self or self.is_released:  # another thread has just removed it
                return call.apply(node)
            formerly_loose = self.loose  # the program has these parts directly, even if the call removes them
            known = self.row if self._may_skip_read(node, call) else None
            surveyed = self._write(functools.partial(self._apply_to_node, node, call, outcome), node, known)
            direct_changes.note_edit(self.owner.target, self.row.key, self.row.value)
            # Parts that have left the value and have no node are returned as they are.
            if any(key in surveyed or self._node(key) is not None for key in parts.survey(outcome.result)):
                outcome.result = self.with_nodes(outcome.result, formerly_loose)
            self._detach_nodes(surveyed)
            if call.is_pop:
                self.mark_popped(outcome.result)
            return outcome.result

    def _may_skip_read(self, node: Node, call: MethodCall) -> bool:
        """Returns whether the first attempt may use this copy of the entry, which may be out of date."""
        if not self.is_current or self._sent is not None or self.row.version == UNKNOWN_VERSION:
            return False  # another writer was seen, a write was interrupted, or there is no version to compare
        if not call.suits_any_content(node._node_base):
            return False
        # Encoding counts opaque objects as stored, so a failed attempt would silence the warning of their changes.
        return not lost_changes.watched or all(item.content is not None for item in self._survey().values())

    def _apply_to_node(self, node: Node, call: MethodCall, outcome: _Outcome) -> Contents:
        """Makes one attempt of `change`: makes the call on a copy of the node, and sets `outcome.result`."""
        conflict = node._node_conflict
        # A call that does not depend on the order, such as `append`, is valid on a changed list too.
        if conflict is NodeConflict.PART_REMOVED or (conflict is NodeConflict.LIST_CHANGED and call.depends_on_order):
            raise self._refusal(conflict.value)
        part = node._node_part
        if type(part) is list and conflict is None:
            content = parts.shallow_copy(node)  # `heapq` may have changed the node alone
        else:
            content = self._content_with_nodes(parts.shallow_copy(part))
        outcome.result = call.apply(content)
        if outcome.result is content:  # as after `+=`
            outcome.result = part
        outcome.result = parts.map_value(outcome.result, self._part_of)
        return {id(part): content}

    def change_loose(self, part: object, call: MethodCall) -> object:
        """Does what `change` does, for a loose part that is changed in a chain such as `job["log"].append(line)`.

        A call that runs the program's code cannot be repeated. It is made on the part, which is written afterwards.
        """
        to_recheck = [source for source in pending_writes.sources.copy() if source._recheck_opaque]
        self._write_earlier_changes()
        if call.runs_program_code:
            result = call.apply(part)  # without the lock, since a generator may wait for another thread
            with self.lock:
                self._finish_loose_change(self._survey(), to_recheck)
            return result
        call = MethodCall.repeatable(type(part), *call)
        with self.lock:
            if id(part) not in self.loose or self.is_released:
                return call.apply(part)
            result = self._write_loose_change(part, call, to_recheck)
            direct_changes.note_edit(self.owner.target, self.row.key, self.row.value)
            return result

    def _write_loose_change(self, part: object, call: MethodCall, to_recheck: list[Source]) -> object:
        """Writes the change that `call` makes to a copy of the loose part, and then makes it to the part itself."""
        part_id = id(part)
        original = self.loose[part_id].content
        outcome = _Outcome()
        surveyed = self._write(functools.partial(self._apply_to_loose, part, original, call, outcome))
        self._detach_nodes(surveyed)
        if part_id not in surveyed or surveyed[part_id].content is not outcome.content:
            # A signal handler has used the source meanwhile, which has brought the part up to date.
            return outcome.result
        # Another thread may have changed the part, so repeat the call on it, and write any difference.
        outcome.result = call.apply(part)
        self._finish_loose_change(surveyed, to_recheck)
        return outcome.result

    def _apply_to_loose(self, part: object, original: object, call: MethodCall, outcome: _Outcome) -> Contents:
        """Makes one attempt of `_write_loose_change`. `original` is the part's content before the first attempt."""
        part_id = id(part)
        if part_id not in self.loose:
            raise self._refusal(NodeConflict.PART_REMOVED.value)
        latest = self.loose[part_id].content
        needs_same_list = type(part) is list and call.depends_on_order
        # Catching up replaces the content, even if the other writer has left this list as it was.
        if needs_same_list and latest is not original and not parts.is_equal(latest, original):
            raise self._refusal(NodeConflict.LIST_CHANGED.value)
        outcome.content = parts.shallow_copy(part)
        outcome.result = call.apply(outcome.content)
        return {part_id: outcome.content}

    def _finish_loose_change(self, surveyed: Survey, to_recheck: list[Source]) -> None:
        """Writes what `change_loose` has left unwritten, and sets `_recheck_opaque`.

        That flag must last until the program's next call, but each flush clears it. So it is set again on `to_recheck`,
        the sources that had it when `change_loose` began.
        """
        self.flush()
        for source in to_recheck:
            source._recheck_opaque = True
        self._recheck_opaque = any(item.content is None for item in surveyed.values())

    def mark_popped(self, value: object) -> None:
        """Marks the nodes in the result of a `pop`, which would be plain if the program had not held them."""
        target = self.owner.target
        for node, _ in parts.survey(value).values():
            if isinstance(node, Node) and node._node_is_local():
                node._node_popped_from = target.address

    def _write_earlier_changes(self) -> None:
        """Writes the pending changes of loose parts, including this source's, so that they precede a new change."""
        if self in pending_writes.held:
            pending_writes.note_use(self)
        pending_writes.write(self.owner.target.group)

    def _write(
        self, apply_change: Callable[[], Contents] = _no_change, node: Node | None = None, known: Row | None = None
    ) -> Survey:
        """Writes the value by compare-and-set, updates this source, and returns the survey of the new value.

        Each attempt first catches up with other writers, and then calls `apply_change`, which returns `{id(part): new
        content}` for the part that is changed. `node`, if given, stands for that part, and gets the new content too.
        The first attempt uses `known`, if given, instead of reading the entry.
        """
        attempt = _Attempt()
        row = self._compare_and_set(functools.partial(self._encode_attempt, attempt, apply_change), known)
        if self.row is not attempt.base:  # a signal handler or a greenlet has used this source during the write
            if row.version > self.row.version:
                self._catch_up(row)
            # The source now includes this write, and perhaps later ones. Its state replaces that of the attempt.
            attempt.surveyed = self._survey()
            row = self.row
            attempt.contents = {}
            if node is not None:
                attempt.contents = {id(node._node_part): self._content_with_nodes(node._node_part)}
        self._finish_write(row, attempt.surveyed, attempt.contents, node)
        return attempt.surveyed

    def _encode_attempt(self, attempt: _Attempt, apply_change: Callable[[], Contents], row: Row | None) -> bytes:
        """Fills in `attempt` for the entry `row`, and returns the value to write."""
        self._catch_up(row)
        attempt.base = self.row
        attempt.contents = apply_change()
        surveyed = self._survey(attempt.contents)
        attempt.surveyed = surveyed
        body = self._encode(surveyed)
        loose_contents = {part_id: surveyed[part_id].content for part_id in self.loose.keys() & surveyed}
        self._sent = _SentWrite(body, loose_contents)
        return body

    def _compare_and_set(self, encode: Callable[[Row | None], bytes], known: Row | None) -> Row:
        """Replaces the entry's value by `encode(entry)`, which is repeated after a conflict. Returns the new entry."""
        was_writing = _this_thread.is_writing
        try:
            self._writing_pid = getpid()
            _this_thread.is_writing = True
            # A task of the event loop that this write blocks may have the turn, and could not pass it on.
            work = read_modify_write.modify(self.row.key, encode, takes_turns=not _is_in_event_loop(), known=known)
            return self.owner.drive(work)
        finally:
            self._writing_pid = None
            _this_thread.is_writing = was_writing

    def _finish_write(self, row: Row, surveyed: Survey, contents: Contents, node: Node | None) -> None:
        """Brings this source and `node` up to date with a successful write, and tells the reads in progress of it."""
        self.classify(surveyed, parts.children(*contents.values()))
        if node is not None:
            (content,) = contents.values()
            self._set_content(node, content)
        self.row = row
        self._sent = None
        for written in reads.copy().values():
            written.add(self)
        watch_copies(self.owner, row, surveyed)
        if self.loose:
            pending_writes.note_use(self)

    # --- changes that did not come through the nodes

    def _catch_up(self, row: Row | None) -> None:
        """Takes in what other writers have done. A node goes on showing what was read, until it is changed itself."""
        if row is None:
            raise self._refusal("its entry has been removed since")
        if self.row.version == UNKNOWN_VERSION and row.value == self.row.value:
            self.row = row  # it was written in a batch, whose answer has no versions
        if row.assigned != self.row.assigned:
            raise self._refusal("its entry has been assigned since")
        if row.version == self.row.version:
            return
        self.is_current = False
        if self._sent is not None and row.value == self._sent.body:  # an interrupted write has happened after all
            self._mark_written(self._sent.loose)
        value = self.owner.decode(row.value)
        unwritten = self._unwritten()
        surveyed = self._adopt(value, self.match(value, unwritten), unwritten)
        self._detach_nodes(surveyed, NodeConflict.PART_REMOVED)
        self.row = row
        if not unwritten <= surveyed.keys():
            lost_changes.warn(
                f"a change of an object that was put into {self.label} is lost: another writer has changed it"
            )

    def is_written(self, root: Node) -> bool:
        """Returns whether all the program's changes of the value have reached the container. `root` is its node.

        That is not so after a change of an opaque object, or after one that has bypassed the nodes, as `heapq` does.
        """
        if self.loose:
            self.flush()
        with self.lock:
            shown = parts.survey(root).values()
            lists = [node for node, _ in shown if isinstance(node, NestedList)]
            if self._unwritten() or not all(parts.has_content(node, node._node_stored) for node in lists):
                return False
            # Once another writer was seen, the nodes may show an earlier value than their parts.
            if self.is_current and not parts.is_equal(self.root, root):
                return False
            opaque = [value for value, content in shown if content is None]
            if not opaque:
                return True
            if any(map(lost_changes.is_changed, opaque)):
                return False
            # The bytes decide, since `==` may overlook a change. Decoding can alter them, so both forms are tried.
            body = self._encode(self._survey())
            stored = self.row.value
            is_same = body == stored or body == self.owner.encode_value(self.owner.decode(stored))
            watch_copies(self.owner, self.row, self._survey())  # encoding has counted them as stored
            return is_same

    def follow(self, row: Row, value: object, pairs: Pairs) -> None:
        """Updates the nodes after this process's own `change()` has written `value` as `row`.

        `pairs` is what `match` returned for the argument of the program's function, before that was called.
        """
        rebuilt = [self._node(id(part)) for part in replaced_parts(value, self.root, pairs)]
        self._detach_nodes(self._adopt(value, pairs))
        for node in rebuilt:
            if node is not None and node._node_is_local():
                node._node_rebuilt_in = self.label
        for node in self.live_nodes():
            node._node_refill(self._content_with_nodes(node._node_part))
            node._node_conflict = None
        self.row = row

    # --- writing the changes of loose parts

    def _mark_written(self, contents: Contents) -> None:
        """Notes that the container has these contents of loose parts, so that they are not written again."""
        self.loose = {
            part_id: Surveyed(part, contents.get(part_id, old)) for part_id, (part, old) in self.loose.items()
        }

    def _take_opaque_changes(self) -> bool:
        """Clears `_recheck_opaque`. Returns whether it was set and the value differs from what was written."""
        if not self._recheck_opaque:
            return False
        self._recheck_opaque = False
        surveyed = self._survey()
        body = self._encode(surveyed)
        watch_copies(self.owner, self.row, surveyed)  # encoding has counted them as stored
        return body != self.row.value

    def _is_postponed(self) -> bool:
        """Returns whether a flush has to be put off, because it would wait for a group that does not answer."""
        if self._writing_pid != getpid():  # a write in progress has the lock
            with self.lock:
                if self.is_released or not (self._recheck_opaque or self._unwritten()):
                    return False
        # Only a program with a `Group` comes here, and `_groups` has loaded the module.
        if outages.is_answering(self.owner.target):
            return False
        logger.report(
            f"a change of an object that was put into {self.label} is postponed until that group answers. Calls to"
            " other groups go ahead of it"
        )
        return True

    def flush(self, calling: str | None = None) -> bool:
        """Writes the changes of the loose parts. Returns whether the entry may have changed.

        The entry may have changed by this write, or by one in progress that this thread must not wait for. A failure
        only warns, since the caller's own call has not failed. `calling` is the group of that call, if any.
        """
        pid = getpid()
        if self._writing_pid == pid and _waiting_may_deadlock():
            return True
        if calling not in (None, self.owner.target.group) and self._is_postponed():
            return True
        with self.lock:
            row_before = self.row
            try:
                # The lock is reentrant, so it does not keep this thread out of its own write.
                if not self.is_released and self._writing_pid != pid:
                    if self._take_opaque_changes() or self._unwritten():
                        with deadlines.deadline(None):  # nobody could be told of a failure, so the change would be lost
                            self._detach_nodes(self._write())
                    self._replace_unreferenced()
            except (DThreadingError, RuntimeError, RuntimeWarning, TypeError) as error:
                self.is_current = False
                pending_writes.forget(self)
                lost_changes.warn(f"a change of an object that was put into {self.label} was not written: {error}")
            if self.is_released or not self.loose:
                pending_writes.forget(self)
            return self.row is not row_before

    def before_read(self, value_id: int) -> None:
        """Replaces by nodes the loose parts that the program has dropped, and has the others compared again.

        A node calls this before it returns the object with that id, which is a loose part or may contain some.
        """
        if self.is_released:
            return
        with self.lock:
            # For a loose part, count only its own references first. Otherwise a loop over many would be quadratic.
            if value_id not in self.loose or self._have_lost_references({value_id: self.loose[value_id]}):
                self._replace_unreferenced()
            if self.loose:
                pending_writes.note_use(self)


def _waiting_may_deadlock() -> bool:
    """Returns whether this thread must not wait for a write in progress: it is in one itself, or may not wait."""
    return _this_thread.is_writing or not runtime.may_wait()


def _is_in_event_loop() -> bool:
    """Returns whether this thread runs an event loop. It does not import asyncio, which threads never need."""
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    return running_loop is not None and running_loop() is not None


def watch_copies(owner: SourceContainer, row: Row, surveyed: Survey) -> None:
    """Watches the objects in the value of `row` that cannot write their changes through (see `lost_changes.py`)."""
    lost_changes.remember_all(surveyed, functools.partial(owner.decode, row.value), owner.target)


runtime.exit_hooks.insert(0, pending_writes.write_all)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=pending_writes.write_all, after_in_child=pending_writes.sources.clear)
    os.register_at_fork(after_in_child=pending_writes.held.clear)
    os.register_at_fork(after_in_child=reads.clear)
