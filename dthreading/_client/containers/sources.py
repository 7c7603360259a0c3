# SPDX-License-Identifier: Apache-2.0
"""A process's copy of one entry's value, and how changes of it are written.

A *source* has the value as plain parts. The program gets nodes, each of which stands for a part. A change is made on a
copy of the node, the whole value is written by compare-and-set, and then the node and its part take the new content. A
node whose part is no longer in the value becomes an ordinary value, or refuses changes if another writer took it out.

A dict, list or set that the program puts into the value is *loose*: it is in the value itself, and tells nobody of its
changes. So it is compared with its last content from time to time, until the program drops it and a node can take its
place.

A source refers to its nodes weakly, so they form no reference cycles.
"""

# ruff: noqa: SLF001 - nodes, sources and proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import functools
import os
import sys
import weakref
from collections import Counter
from collections.abc import Callable, Container, Iterable
from enum import Enum
from typing import Any, Final, Protocol, TypeAlias, TypeVar

from dthreading._client.calls import runtime
from dthreading._client.containers import copies, parts, turns
from dthreading._client.containers.nodes import NODE_OF, Node
from dthreading._client.containers.parts import BASE_OF, Survey
from dthreading._client.containers.steps import Row, Steps
from dthreading._client.process import pending_writes
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import Target
from dthreading.errors import DThreadingError

__all__ = ["HeldEntry", "Source", "SourceContainer", "reads", "watch"]

T = TypeVar("T")

Pairs: TypeAlias = dict[int, tuple[Any, Any]]
"""By id, parts of another copy of the value, each with its counterpart in the source."""

_LIST_CHANGED: Final = "the list has changed since"

reads: Final[dict[int, set[Source]]] = {}
"""For each read in progress, the sources that have written meanwhile. They stay alive, as its answer may be older."""


class _Own(_thread._local):
    is_writing = False
    """Whether this thread has the lock of a source for a write, so that it must not wait for another's."""


_own: Final = _Own()


class SourceContainer(Protocol):
    """The container that a value was read from."""

    _proxy_target: Target
    _proxy_resolved: bool

    def _proxy_resolve(self) -> None: ...
    def _proxy_drive(self, work: Steps[T]) -> T: ...
    def _proxy_encode_value(self, value: object) -> bytes: ...
    def _proxy_decode(self, body: bytes) -> Any: ...


class HeldEntry:
    """An entry of which this process holds values. It has several sources if others have changed it between reads."""

    __slots__ = ("__weakref__", "is_released", "latest", "siblings", "with_loose")

    def __init__(self, siblings: object) -> None:
        self.siblings = siblings
        """Keeps the table that it is in alive."""
        self.latest: Callable[[], Source | None] = lambda: None
        self.with_loose: dict[weakref.ref[Source], None] = {}
        """Its sources that have had loose parts. The latest need not be among them."""
        self.is_released = False
        """Whether this process has removed or replaced it."""


class Source:
    """The value `root` of the entry `row`."""

    def __init__(self, owner: SourceContainer, entry: HeldEntry, row: Row, root: Any) -> None:
        self.owner, self.entry, self.row, self.root = owner, entry, row, root
        self.loose: Survey = {}
        """The loose parts, with the content that was last written."""
        self.loose_elements = 0
        self.is_current = True
        """Whether its nodes show the value of `row`, so that another read may return them."""
        self.is_writing = False
        self._nodes: dict[int, weakref.ref[Node]] = {}
        """By the id of their part."""
        self._references: dict[int, int] = {}
        """Those to each loose part, when they were last counted."""
        self._sent: tuple[bytes, dict[int, Any]] = b"", {}
        """The value of a write whose outcome is not known, and the contents of the loose parts in it."""
        self._locks: dict[int, Any] = {}
        entry.latest = weakref.ref(self)

    @property
    def is_released(self) -> bool:
        return self.entry.is_released

    @property
    def title(self) -> str:
        return str(self.owner._proxy_target)

    @property
    def lock(self) -> Any:
        """A forked child has one of its own."""
        return self._locks.get(pid := os.getpid()) or self._locks.setdefault(pid, _thread.RLock())

    def _refusal(self, why: str) -> RuntimeError:
        return RuntimeError(
            f"this value was read from {self.title}, and {why}, so the change was not made. Read it again, use"
            " change(), or change a copy() of it"
        )

    # --- nodes and parts

    def _part_of(self, value: Any) -> Any:
        return value._node_part if isinstance(value, Node) and value._node_source is self else value

    def _node(self, number: int) -> Node | None:
        return None if (reference := self._nodes.get(number)) is None else reference()

    def _live_nodes(self) -> list[Node]:
        return [node for reference in self._nodes.values() if (node := reference()) is not None]

    def _bind(self, node: Node, part: Any) -> None:
        node._node_accept()
        node._node_source, node._node_part, node._node_conflict = self, part, ""
        self._nodes[id(part)] = weakref.ref(node)

    def shown(self, value: Any, loose: Container[int] = ()) -> Any:
        """What the program gets for something in the value. `loose`: the ids of further parts that need no node."""
        return self._showing(lambda node_of: parts.replaced(value, node_of), loose)

    def _shown_content(self, content: Any) -> Any:
        return self._showing(lambda node_of: parts.mapped(content, node_of))

    def _showing(self, function: Callable[[Callable[[Any], Any]], Any], loose: Container[int] = ()) -> Any:
        new: dict[int, Any] = {}
        unfilled: list[tuple[Node, Any]] = []

        def node_of(part: Any) -> Any:
            if type(part) not in NODE_OF or (number := id(part)) in self.loose or number in loose:
                return part
            node = self._node(number) if number in self._nodes else None
            if node is None and (node := new.get(number)) is None:
                node = new[number] = NODE_OF[type(part)]()
                unfilled.append((node, part))
            return node

        result = function(node_of)
        for node, part in unfilled:
            parts.fill(node, parts.mapped(part, node_of))
        for node, part in unfilled:  # last, so that an interrupt leaves no empty node to be found
            self._bind(node, part)
        return result

    def _survey(self, contents: dict[int, Any] | None = None) -> Survey:
        return parts.survey(self.root, self._part_of, contents)

    def admit(self, found: Survey, inserted: Iterable[Any]) -> None:
        """Takes in what the program has `inserted`, here or into a loose part. A local node writes through again."""
        pending = [*inserted, *(one for number, (one, _) in self.loose.items() if number in found)]
        loose: Survey = {}
        bound: list[Any] = []
        for one in pending:
            content = found[id(one)][1] if id(one) in found else None
            if content is not None and id(one) not in loose and self._part_of(one) is one:
                if isinstance(one, Node) and one._node_is_local():
                    self._bind(one, content)
                    found[id(content)] = content, content
                    bound.append(content)
                else:
                    loose[id(one)] = one, content
                pending += parts.children(content)
        for part in bound:
            parts.fill(part, parts.mapped(part, self._part_of))
        self.root = self._part_of(self.root)
        self._set_loose(loose)

    def _set_loose(self, loose: Survey) -> None:
        self.loose, self._references = loose, {}
        self.loose_elements = sum(len(content) for _, content in loose.values())
        if loose:
            self.entry.with_loose[weakref.ref(self, self.entry.with_loose.pop)] = None

    def _drop_nodes(self, found: Survey, conflict: str) -> None:
        """Ends the nodes whose parts have left the value. They become local, unless there is a `conflict`."""
        for number in self._nodes.keys() - found.keys():
            if (node := self._node(number)) is not None:
                node._node_source, node._node_conflict = self if conflict else None, conflict
            del self._nodes[number]

    # --- writing

    def change(self, node: Any, name: str, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Calls a method of a node, and writes the result."""
        result: Any = None

        def changed() -> Any:
            nonlocal result
            conflict = node._node_conflict
            if conflict and (conflict != _LIST_CHANGED or _depends_on_order(name, arguments)):
                raise self._refusal(conflict)
            # A list's own content counts, since `heapq` may have changed it.
            is_own = type(node._node_part) is list and not conflict
            content = parts.shallow(node) if is_own else self._shown_content(parts.shallow(node._node_part))
            result = getattr(content, name)(*arguments, **named)
            result = node._node_part if result is content else parts.replaced(result, self._part_of)
            return content

        if self in pending_writes.held:
            pending_writes.note_use(self)
        pending_writes.write()
        with self.lock:
            if node._node_source is not self or self.is_released:  # another thread has just removed it
                return getattr(node, name)(*arguments, **named)
            loose = self.loose
            found = self._write(node, changed)
            if any(number in found or self._node(number) is not None for number in parts.survey(result)):
                result = self.shown(result, loose)  # otherwise nothing else has its parts, so they serve
            self._drop_nodes(found, "")
            return result

    def _write(self, node: Any = None, changed: Callable[[], Any] | None = None) -> Survey:
        """Writes the value, with the content that `changed` returns in the place of `node`. Returns its survey."""
        found: Survey = {}
        base, content = self.row, None

        def encoded(row: Row | None) -> bytes:
            nonlocal found, base, content
            self._catch_up(row)
            base, content = self.row, changed and changed()
            found = self._survey(None if node is None else {id(node._node_part): content})
            body = self.owner._proxy_encode_value(parts.copied(self.root, found, self._part_of))
            self._sent = body, {number: found[number][1] for number in self.loose.keys() & found}
            return body

        was_writing = _own.is_writing
        try:
            self.is_writing = _own.is_writing = True
            row = self.owner._proxy_drive(turns.modify(self.row.key, encoded))
        finally:
            self.is_writing, _own.is_writing = False, was_writing
        if self.row is not base:  # a signal handler or a greenlet has used it meanwhile
            if row.version > self.row.version:
                self._catch_up(row)
            found, row = self._survey(), self.row
            content = None if node is None else self._shown_content(node._node_part)
        self.admit(found, parts.children(content or ()))
        if node is not None:
            parts.fill(node._node_part, parts.mapped(content, self._part_of))
            node._node_show(parts.mapped(content, lambda one: one))  # with tuples of its own, for `_replace_dropped`
            node._node_conflict = ""
        self.row, self._sent = row, (b"", {})
        for written in reads.copy().values():
            written.add(self)
        watch(self.owner, row, found)
        if self.loose:
            pending_writes.note_use(self)
        return found

    # --- changes that did not come through the nodes

    def _catch_up(self, row: Row | None) -> None:
        """Takes in what other writers have done. A node goes on showing what was read, until it is changed itself."""
        if row is not None and not self.row.version and row.value == self.row.value:
            self.row = row
        if row is None or row.assigned != self.row.assigned:
            raise self._refusal(f"its entry has been {'removed' if row is None else 'assigned'} since")
        if row.version == self.row.version:
            return
        self.is_current = False
        if row.value == self._sent[0]:
            self.loose = {number: (one, self._sent[1].get(number, old)) for number, (one, old) in self.loose.items()}
        value, unwritten = self.owner._proxy_decode(row.value), self._unwritten()
        found = self._take(value, self.pairs(value, unwritten), unwritten)
        self._drop_nodes(found, "has been removed or replaced since, or is an element of a list that has changed")
        self.row = row
        if not unwritten <= found.keys():
            copies.warn(f"a change of an object that was put into {self.title} is lost: another writer has changed it")

    def pairs(self, value: Any, unwritten: Iterable[int] = ()) -> Pairs:
        """Finds the counterparts of another copy of the value: by key, and by index if their list is unchanged.

        A loose part whose id is in `unwritten` is a counterpart only of what equals its last written content.
        """
        written = {number: content for number, (_, content) in self.loose.items()}
        pairs: Pairs = {}
        taken: set[int] = set()
        pending = [(value, self.root, False)]
        for new, old, is_same in pending:
            part = self._part_of(old)
            if type(new) is not BASE_OF.get(type(part), tuple) or id(new) in pairs or id(part) in taken:
                continue
            if type(new) is tuple and type(part) is not tuple:
                continue
            if not is_same and (type(new) is not dict or id(part) in unwritten):
                found = parts.survey(part, self._part_of, written)
                is_same = parts.is_equal(new, parts.copied(part, found, self._part_of))  # noqa: PLW2901
                if not is_same and id(part) in unwritten:
                    continue
            content = part
            if type(new) is not tuple:
                pairs[id(new)], content = (new, old), written.get(id(part), part)
                taken.add(id(part))
            if type(new) is dict:
                pending += [(new[key], content[key], is_same) for key in new if key in content]
            elif is_same and type(new) is not set:
                pending += [(one, other, True) for one, other in zip(new, content, strict=False)]
            elif type(new) is list and (node := self._node(id(part))) is not None:
                node._node_conflict = _LIST_CHANGED
        return pairs

    def _take(self, value: Any, pairs: Pairs, kept: Iterable[int] = ()) -> Survey:
        """Makes `value` the value, in the parts that `pairs` names. Those whose id is in `kept` keep their content."""
        written = {number: self.loose[number][1] for number in kept}
        new = {number: content for number, (_, content) in parts.survey(value).items() if content is not None}
        made = {number: pairs[number][1] if number in pairs else type(content)() for number, content in new.items()}

        def shown(one: Any) -> Any:
            return made.get(id(one), one)

        def stored(one: Any) -> Any:
            return self._part_of(shown(one))

        for number, content in new.items():
            part = self._part_of(made[number])
            if id(part) not in written:
                parts.fill(part, parts.mapped(content, shown if id(part) in self.loose else stored))
        self.root = parts.replaced(value, stored)
        self.admit(found := self._survey(written), ())
        return found

    def follow(self, row: Row, value: Any, pairs: Pairs) -> None:
        """Takes in the result of this process's own `change()`."""
        self._drop_nodes(self._take(value, pairs), "")
        for node in self._live_nodes():
            node._node_show(self._shown_content(node._node_part))
            node._node_conflict = ""
        self.row = row

    # --- loose parts

    def _unwritten(self) -> set[int]:
        return {number for number, (part, content) in self.loose.items() if not parts.has_content(part, content)}

    def flush(self) -> bool:
        """Writes the changes of the loose parts, and returns whether there were any.

        A failure only warns, since the caller's own call has not failed.
        """
        if self.is_writing and (_own.is_writing or not runtime.client().may_wait()):
            return True
        with self.lock:
            row = self.row
            try:
                if not self.is_released and not self.is_writing:
                    if self._unwritten():
                        self._drop_nodes(self._write(), "")
                    self._replace_dropped()
            except (DThreadingError, RuntimeError, TypeError) as error:
                self.is_current = False
                pending_writes.forget(self)
                copies.warn(f"a change of an object that was put into {self.title} was not written: {error}")
            if self.is_released or not self.loose:
                pending_writes.forget(self)
            return self.row is not row

    def before_read(self, number: int) -> None:
        """Called before a node returns the object with that id, which is a loose part or may contain some."""
        if not self.is_released:
            with self.lock:
                if number not in self.loose or self._have_lost_references({number: self.loose[number]}):
                    self._replace_dropped()
                if self.loose:
                    pending_writes.note_use(self)

    def _have_lost_references(self, loose: Survey) -> bool:
        return any(count < self._references.get(number, count + 1) for number, count in _references(loose).items())

    def _replace_dropped(self) -> None:
        """Replaces by nodes the loose parts that the program no longer has, the outermost first."""
        while self._have_lost_references(self.loose):
            found = self._survey(dict.fromkeys(self.loose, ()))
            own = [one for one, content in found.values() if content]
            shown = [one for node in self._live_nodes() for one in (parts.shallow(node), node._node_accepted)]
            inside = Counter(map(id, parts.children((self.root,), *own, *shown)))
            del found, shown  # their references would count as the program's
            self._references = _references(self.loose)
            dropped = {number for number, count in self._references.items() if count == inside[number]}
            if dropped := dropped and dropped - self._unwritten():
                self._replace(dropped, own)

    def _replace(self, dropped: set[int], own: list[Any]) -> None:
        new = {number: self.loose[number][1] for number in dropped}

        def stored(one: Any) -> Any:
            return new[id(one)] if id(one) in new else self._part_of(one)

        self._set_loose({number: each for number, each in self.loose.items() if number not in new})
        for part in *parts.holding(dropped, own), *new.values():
            parts.fill(part, parts.mapped(part, stored))
        self.root = parts.replaced(self.root, stored)
        for node in parts.holding(dropped, self._live_nodes()):
            node._node_show(self._shown_content(parts.mapped(parts.shallow(node), stored)))


def _counts(found: Survey) -> dict[int, int]:
    return {number: sys.getrefcount(each[0]) for number, each in found.items()}


_UNREFERENCED: Final = _counts({0: ([], None)})[0]


def _references(found: Survey) -> dict[int, int]:
    """The references to each object, other than the survey's own."""
    return {number: count - _UNREFERENCED for number, count in _counts(found).items()}


def _depends_on_order(name: str, arguments: tuple[Any, ...]) -> bool:
    """Whether that call of a list's method needs the list to be what the caller has seen."""
    if name in {"pop", "insert"}:
        return arguments[:1] not in [(), (0,), (-1,)]
    return name in {"__setitem__", "__delitem__", "clear", "reverse", "sort"}


# --- other objects


def _others(found: Survey) -> list[Any]:
    return [one for one, content in found.values() if content is None and not isinstance(one, Enum | type | Proxy)]


def watch(owner: SourceContainer, row: Row, found: Survey) -> None:
    """Watches the objects in the value of `row` that cannot write their changes through (see `copies`)."""
    if others := _others(found):
        originals = functools.cache(lambda: _others(parts.survey(owner._proxy_decode(row.value))))
        for index in range(len(others))[-copies.WATCHED_MAX :]:
            original = functools.partial(lambda at: originals()[at], index)
            copies.remember(others[index], original, str(owner._proxy_target))


runtime.exit_hooks.insert(0, pending_writes.write_all)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=pending_writes.write_all, after_in_child=pending_writes.sources.clear)
    os.register_at_fork(after_in_child=pending_writes.held.clear)
    os.register_at_fork(after_in_child=reads.clear)
