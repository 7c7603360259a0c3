# SPDX-License-Identifier: Apache-2.0
"""Tracks the values of containers that this process holds in memory.

A process that is alone must get what a plain dict or list would give. After `a = d["k"]; b = d["k"]`, a change of `a`
shows in `b`. And after `del d["k"]`, a change of `a` must not reach the Dict. So all reads of an entry return the same
nodes until another writer changes it, and the containers report here which entries they replace, remove or move.

A *node* is a dict, list or set that writes its changes through its *source*, the process's copy of the entry's value. A
node is *local* once its entry is gone, and then behaves like a plain value. A plain dict, list or set that the program
has inserted into a value is *loose*: it cannot report its changes, so they are written later.

All references here are weak, so a value costs nothing once the program has dropped it. The argument `owner` is always
the proxy of the container.
"""

# ruff: noqa: SLF001 - nodes, sources and proxies know each other; the underscore is for users

import os
from collections.abc import Callable, Iterable
from typing import Any, Final
from weakref import WeakValueDictionary

from dthreading._client.containers.nested_values import parts
from dthreading._client.containers.nested_values.nodes import NestedList, Node
from dthreading._client.containers.nested_values.write_back import HeldEntry, Source, SourceContainer, watch_copies
from dthreading._client.containers.operations import UNKNOWN_VERSION, Place, Row
from dthreading._client.process import pending_writes
from dthreading._client.process.interpreter import InternalLock, strong_copy
from dthreading._client.transport import runtime
from dthreading.wire.kinds.containers import identity_of

type _Entries = WeakValueDictionary[bytes, HeldEntry]
"""The entries of one container of which the program holds values, by the identity of their key."""

type _ContainerKey = tuple[object, str, str]
"""The client's service, the namespace and the name."""

_containers: Final[WeakValueDictionary[_ContainerKey, _Entries]] = WeakValueDictionary()
"""The held entries of each container, by `_container_key`. Only the sources of those entries keep them alive."""

_creating: Final = InternalLock()
"""Held while an entry gets a source, so that two threads do not make one each."""


def _container_key(owner: SourceContainer) -> _ContainerKey:
    """Returns the key that identifies a container across its proxies.

    The service stands for the process. A pid would not tell apart the processes that an in-process group simulates.
    """
    if not owner.is_resolved:
        owner.resolve()
    target = owner.target
    return runtime.client(target.group)._service, target.namespace, target.name


def _alive[T](references: Iterable[Callable[[], T | None]]) -> list[T]:
    """Returns the objects of those weak references that still exist."""
    referents = [reference() for reference in references]
    return [referent for referent in referents if referent is not None]


def _entries(owner: SourceContainer) -> _Entries | None:
    """Returns the entries of the container of which the program holds values, or None."""
    if not _containers:
        return None
    return _containers.get(_container_key(owner))


def _get_or_add_entry(owner: SourceContainer, key: bytes) -> HeldEntry:
    if (entries := _entries(owner)) is None:
        entries = _containers.setdefault(_container_key(owner), WeakValueDictionary())
    return entries.setdefault(identity_of(key), HeldEntry(entries))


def _latest_source(owner: SourceContainer, row: Row) -> Source | None:
    """Returns the source that was made last for the row's entry, if it still exists. It may be out of date."""
    entries = _entries(owner)
    if not entries:
        return None
    entry = entries.get(identity_of(row.key))
    if entry is None:
        return None
    return entry.latest()


def _current_source(owner: SourceContainer, row: Row) -> Source | None:
    """Returns the source whose nodes show that row, or a later one that this process has written; else None."""
    if (source := _latest_source(owner, row)) is None:
        return None
    with source.lock:  # another thread may be writing that very row
        held = source.row
        if held.version != UNKNOWN_VERSION:
            is_up_to_date = held.assigned == row.assigned and held.version >= row.version
        else:  # it was written in a batch, whose answer has no versions
            is_up_to_date = held.value == row.value
        if is_up_to_date and source.is_current:
            return source
    return None


def has_values(owner: SourceContainer) -> bool:
    """Returns whether this process holds values of that container."""
    return bool(_entries(owner))


def is_live(value: object) -> bool:
    """Returns whether the value is a node that writes its changes through."""
    return isinstance(value, Node) and not value._node_is_local()


def own_source(owner: SourceContainer, place: Place, value: Node) -> Source | None:
    """Returns the source of `value`, if that may be the whole value at `place`, and has no unwritten changes.

    Only the group knows whether it still is that value: see `assign_back`.
    """
    source = value._node_source
    if not isinstance(source, Source) or source.is_released or source.root is not value._node_part:
        return None
    identity = identity_of(place if isinstance(place, bytes) else source.row.key)
    entries = _entries(owner)
    if not entries or entries.get(identity) is not source.entry:
        return None
    return source if source.is_written(value) else None


def assign_back(row: Row | None, source: Source) -> bool:
    """Completes an assignment of the source's value, unless `row` is another entry or was assigned since.

    Returns whether it has. As any assignment, it leaves the entry with a copy of the loose objects in the value.
    """
    if row is None or row.assigned != source.row.assigned:
        return False
    with source.lock:
        if source.loose:
            source.is_current = False
            pending_writes.forget(source)
    return True


def flush_inserted(owner: SourceContainer, rows: Iterable[Row]) -> bool:
    """Writes the pending changes of the loose objects in the values of these entries.

    Returns whether `rows` may now be out of date.
    """
    if not pending_writes.held:
        return False
    entries = _entries(owner)
    if not entries:
        return False
    found = (entries.get(identity_of(row.key)) for row in rows)
    sources = _sources_with_loose(entry for entry in found if entry is not None)
    for source in sources:
        pending_writes.note_use(source)
    written = [source.flush() for source in sources]  # a list, since `any` would stop a generator early
    return any(written)


def flush_all_inserted(owner: SourceContainer) -> None:
    """Writes the pending changes of the loose objects in any value of the container."""
    if not pending_writes.held:
        return
    entries = _entries(owner)
    if entries:
        for source in _sources_with_loose(_alive(entries.valuerefs())):
            source.flush()


def _sources_with_loose(entries: Iterable[HeldEntry]) -> list[Source]:
    """Returns the sources of these entries that contain loose objects."""
    sources = []
    for entry in entries:
        sources += [source for source in _alive(entry.with_loose.copy()) if source in pending_writes.held]
    return sources


def load(owner: SourceContainer, row: Row) -> Any:
    """Returns the value of an entry, with nodes in place of its dicts, lists and sets.

    If the program already holds up-to-date nodes of this entry, it gets the same ones again.
    """
    former = None  # the entry's latest source; this reference keeps it alive until `_replace_source` compares it
    if _containers:  # saves two calls for each entry of a large read
        former = _latest_source(owner, row)
    if former is not None:
        source = _current_source(owner, row)
        if source is not None:
            with source.lock:
                return source.with_nodes(source.root)
    value = owner.decode(row.value)
    if type(value) in parts.SCALARS:
        return value
    if type(value) not in parts.PLAIN or parts.objects_in(value):  # plain data has nothing to watch
        surveyed = parts.survey(value)
        watch_copies(owner, row, surveyed)
        if all(content is None for _, content in surveyed.values()):  # it has no dict, list or set
            return value
    source = _replace_source(owner, row, value, former)
    if source is None:  # another thread was faster
        return load(owner, row)
    with source.lock:
        return source.with_nodes(source.root)


def _replace_source(owner: SourceContainer, row: Row, value: object, former: Source | None) -> Source | None:
    """Makes a new source for the row's entry. Returns None instead if its latest source is no longer `former`."""
    with _creating:
        if _latest_source(owner, row) is not former:
            return None
        return Source(owner, _get_or_add_entry(owner, row.key), row, value)


def release(owner: SourceContainer, keys: Iterable[bytes]) -> None:
    """Makes the values of these entries local: this process has removed or replaced them."""
    entries = _entries(owner)
    if not entries:
        return
    for key in keys:
        entry = entries.pop(identity_of(key), None)
        if entry is None:
            continue
        entry.is_released = True
        source = entry.latest()
        if source is not None:
            pending_writes.forget(source)


def release_all(owner: SourceContainer) -> None:
    """Makes the values of all entries local: this process has removed or replaced the container's content."""
    entries = _entries(owner)
    if entries:
        release(owner, strong_copy(entries))


def load_removed(owner: SourceContainer, row: Row) -> Any:
    """Returns the value of an entry that this process has removed, and makes its nodes local."""
    source = _current_source(owner, row)
    release(owner, [row.key])
    if source is None:
        return owner.decode(row.value)
    value = source.with_nodes(source.root)
    source.mark_popped(value)
    return value


def note_stored(owner: SourceContainer, row: Row, value: object) -> None:
    """Notes that this process has assigned `value` to an entry, which makes the nodes of the former value local.

    If `value` is itself a local node, as after `d[key] = d[key]`, it writes through to the entry from now on. A node
    that was popped from another container stays local, as a plain result of `pop` does.
    """
    release(owner, [row.key])
    if not isinstance(value, Node) or not value._node_is_local():
        return
    target = owner.target
    if value._node_popped_from in {None, target.address}:
        source = Source(owner, _get_or_add_entry(owner, row.key), row, value)
        source.classify(parts.survey(value), [value])
        # An assignment stores a copy of the loose objects in the value, so later reads must not return the originals.
        source.is_current = not source.loose


def move(owner: SourceContainer, moves: Iterable[tuple[Row, Row]]) -> None:
    """Follows the elements of a sequence that this process has moved, from the old row to the new."""
    entries = _entries(owner)
    if not entries:
        return
    # All entries are taken out first, since an element's new key may be the old key of another.
    for entry, old, new in [(entries.pop(old.key, None), old, new) for old, new in moves]:
        if entry is None:
            continue
        entries[new.key] = entry
        source = entry.latest()
        if source is not None and source.row.version == old.version:  # an outdated source must not look current
            source.row = new


def follow_change(owner: SourceContainer, row: Row, value: object) -> Callable[[Row, object], None] | None:
    """Prepares to update the nodes of an entry after `change()`. Returns None if the program holds none.

    Call it before the user's function gets `value`, the decoded `row`, since that function may edit it. Once the write
    has succeeded, call the returned function with the new row and the new value.
    """
    source = _current_source(owner, row)
    if source is None:
        return None
    with source.lock:
        pairs = source.match(value)

    def follow(new: Row, result: object) -> None:
        with source.lock:
            if source.row.version in {UNKNOWN_VERSION, row.version}:  # otherwise the source has moved on
                source.follow(new, result, pairs)

    return follow


def _warn_of_unwritten_lists() -> None:
    """Warns of the unwritten changes of the lists that the program holds until it exits."""
    sources = []
    for entries in _alive(_containers.valuerefs()):
        sources += _alive(entry.latest for entry in _alive(entries.valuerefs()))
    for source in sources:
        for node in source.live_nodes():
            if isinstance(node, NestedList):
                node._node_warn_if_unwritten()


runtime.exit_hooks.append(_warn_of_unwritten_lists)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_creating._at_fork_reinit)  # type: ignore[attr-defined]
