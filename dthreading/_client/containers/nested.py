# SPDX-License-Identifier: Apache-2.0
"""The values that this process holds of containers' entries.

The rule is that a process that is alone gets what a plain dict or list would give. So all reads of an entry return the
same nodes until another writer changes it, and the containers report here what they replace, remove or move.
"""

# ruff: noqa: SLF001 - nodes, sources and proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import os
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias
from weakref import WeakValueDictionary

from dthreading._client.calls import runtime
from dthreading._client.containers import parts
from dthreading._client.containers.nodes import NestedList, Node
from dthreading._client.containers.sources import HeldEntry, Source, SourceContainer, watch
from dthreading._client.containers.steps import Row
from dthreading._client.process import pending_writes
from dthreading.wire.kinds.containers import identity_of

__all__ = ["follow_change", "has_values", "load", "move", "popped", "release", "stored", "write_inserted"]

_Entries: TypeAlias = WeakValueDictionary[bytes, HeldEntry]

_containers: Final[WeakValueDictionary[tuple[object, str, str], _Entries]] = WeakValueDictionary()
"""By process, namespace and name, the entries of which values are held, by the identity of their key."""

_creating: Final = _thread.RLock()
"""Held while an entry gets a source, so that two threads do not make one each."""


def _address(owner: SourceContainer) -> tuple[object, str, str]:
    """The service tells processes apart, also those that an in-process group simulates."""
    if not owner._proxy_resolved:
        owner._proxy_resolve()
    return runtime.client()._service, owner._proxy_target.namespace, owner._proxy_target.name


def _alive(references: Iterable[Callable[[], Any]]) -> list[Any]:
    return [one for reference in references if (one := reference()) is not None]


def _entries(owner: SourceContainer) -> _Entries | None:
    return _containers.get(_address(owner)) if _containers else None


def _entry(owner: SourceContainer, key: bytes) -> HeldEntry:
    if (entries := _entries(owner)) is None:
        entries = _containers.setdefault(_address(owner), WeakValueDictionary())
    return entries.setdefault(identity_of(key), HeldEntry(entries))


def _latest(owner: SourceContainer, row: Row) -> Source | None:
    entries = _entries(owner)
    entry = entries.get(identity_of(row.key)) if entries else None
    return entry.latest() if entry else None


def _source(owner: SourceContainer, row: Row) -> Source | None:
    """The source whose nodes show that row, or a later one that this process has written, if there is one."""
    if (source := _latest(owner, row)) is None:
        return None
    with source.lock:  # another thread may be writing that very row
        own = source.row
        is_shown = (
            own.assigned == row.assigned and own.version >= row.version if own.version else own.value == row.value
        )
        return source if is_shown and source.is_current else None


def has_values(owner: SourceContainer) -> bool:
    """Whether this process holds values of that container."""
    return bool(_entries(owner))


def write_inserted(owner: SourceContainer, rows: Iterable[Row] | None = None) -> bool:
    """Writes the changes of the objects that were put into these entries, or any. Returns whether there were some."""
    if not pending_writes.held or not (entries := _entries(owner)):
        return False
    used = _alive(entries.valuerefs()) if rows is None else [entries.get(identity_of(row.key)) for row in rows]
    held = [one for entry in used if entry for one in _alive(entry.with_loose.copy()) if one in pending_writes.held]
    if rows is not None:
        for source in held:
            pending_writes.note_use(source)
    return any([source.flush() for source in held])  # noqa: C419


def load(owner: SourceContainer, row: Row) -> Any:
    """The value of an entry, for the program."""
    former = _latest(owner, row) if _containers else None
    if former is not None and (source := _source(owner, row)) is not None:
        with source.lock:
            return source.shown(source.root)
    value = owner._proxy_decode(row.value)
    if type(value) in parts.SCALARS:
        return value
    watch(owner, row, found := parts.survey(value))
    if all(content is None for _, content in found.values()):
        return value
    with _creating:
        source = Source(owner, _entry(owner, row.key), row, value) if _latest(owner, row) is former else None
    if source is None:
        return load(owner, row)
    with source.lock:
        return source.shown(source.root)


def release(owner: SourceContainer, keys: Iterable[bytes] | None = None) -> None:
    """Makes the values of these entries, or of all, local: this process has removed or replaced them."""
    if entries := _entries(owner):
        for key in list(entries) if keys is None else map(identity_of, keys):
            if (entry := entries.pop(key, None)) is not None:
                entry.is_released = True
                pending_writes.forget(entry.latest())


def popped(owner: SourceContainer, row: Row) -> Any:
    """The value of an entry that this process has removed."""
    source = _source(owner, row)
    release(owner, [row.key])
    return owner._proxy_decode(row.value) if source is None else source.shown(source.root)


def stored(owner: SourceContainer, row: Row, value: object) -> None:
    """Notes that this process has assigned an entry. `row.version` is 0 if it is not known.

    A node that has thereby become local, or was so before, writes through to the entry from now on.
    """
    release(owner, [row.key])
    if isinstance(value, Node) and value._node_is_local():
        source = Source(owner, _entry(owner, row.key), row, value)
        source.admit(parts.survey(value), [value])
        source.is_current = not source.loose  # an assignment stores a copy of those


def move(owner: SourceContainer, moves: Iterable[tuple[Row, Row]]) -> None:
    """Follows the elements of a sequence that this process has moved, from the old row to the new."""
    entries = _entries(owner)
    for old, new in moves:
        if entries and (entry := entries.pop(old.key, None)) is not None:
            entries[new.key] = entry
            if (source := entry.latest()) is not None and source.row.version == old.version:
                source.row = new


def follow_change(owner: SourceContainer, row: Row, value: object) -> Callable[[Row, object], None] | None:
    """For `change()`, whose function is about to get `value`: what to call with the new row and the result."""
    source = _source(owner, row)
    if source is None:
        return None
    with source.lock:
        pairs = source.pairs(value)

    def follow(new: Row, result: object) -> None:
        with source.lock:
            if source.row.version in {0, row.version}:
                source.follow(new, result, pairs)

    return follow


def _check_held_lists() -> None:
    """Warns of the unwritten changes of the lists that the program holds until it exits."""
    for entries in _alive(_containers.valuerefs()):
        for source in _alive(entry.latest for entry in _alive(entries.valuerefs())):
            for node in _alive(source._nodes.copy().values()):
                if isinstance(node, NestedList):
                    node._node_check()


runtime.exit_hooks.append(_check_held_lists)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_creating._at_fork_reinit)  # type: ignore[attr-defined]
