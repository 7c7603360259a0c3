# SPDX-License-Identifier: Apache-2.0
"""Decides which former classes a group keeps, and whether it may go back to one.

A *former class* is an earlier text of a replicated class, which a deploy has replaced. The group needs it in three
cases, and otherwise drops it at the next change of the class:

- An object's stored state was last written by it. The version and digest of that text are the state's *writer*.
- Programs of its version may still call, because the present class lists that version in `@replicated(serves=...)`.
  The former class is then *served*.
- An object is *pinned* to it: see `interactive_classes`.

Former classes are kept in a reserved namespace, so that a worker can translate their state. A stored log below
machine version 7 has ordinary entries for that.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from replicas.machine.log_commands import Define, Forget
from replicas.machine.state import MachineState
from replicas.objects.class_catalogue import ClassKey, Definition, Former, Writer, former_namespace
from replicas.objects.kinds.user_object import UserObject

__all__ = ["FORMER_CLASSES_MAX", "ClassChange"]

FORMER_CLASSES_MAX: Final = 32
"""The most former versions of one class. Each is in every snapshot, and a worker may have to load them all."""


class ClassChange:
    """What it would mean to replace the class `key` with `new`, or to remove it if that is None. Changes nothing.

    The objects are examined under `guard`, which is `Guard` while an entry is applied.
    """

    def __init__(
        self,
        state: MachineState,
        key: ClassKey,
        new: Definition | None,
        guard: Callable[[UserObject], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        self._classes = state.classes
        self._key = key
        self._old = state.classes.find(*key)
        self._new = new
        self._former = state.classes.former.get(key, {})
        self._keys_in_use: set[ClassKey] = set()
        self.objects: list[UserObject] = []
        self._failed_to_load: set[UserObject] = set()
        for obj in state.registry.objects.values():
            if isinstance(obj, UserObject):
                with guard(obj):
                    self._examine(obj)
        self._by_writer: dict[Writer, list[UserObject]] = {}
        """The objects that have a stored state, by the text of the class that wrote it."""
        for obj in self.objects:
            if obj.pickled.image:
                self._by_writer.setdefault(obj.written_by, []).append(obj)
        self._served = {old.writer for old in state.classes.served_by(new).values()} if new else set()
        """The former classes whose programs may call the new one, each as its version and digest."""
        self._is_known = new is not None and (new.writer in self._former or new.writer in self._by_writer)
        """Whether the group has had the new class before."""
        self._kept = self._choose_kept()

    def _examine(self, obj: UserObject) -> None:
        key = obj.class_key
        self._keys_in_use.add(key)
        if key == self._key:
            self.objects.append(obj)
            if obj.has_failed_to_load:
                self._failed_to_load.add(obj)

    def _choose_kept(self) -> Former:
        """The former classes after the change."""
        pins = {obj.pinned_to for obj in self.objects if self._new is not None}
        needed = self._by_writer.keys() | self._served | pins
        kept = {writer: former for writer, former in self._former.items() if writer in needed}
        old = self._old
        if old is None or not old.digest:  # a ready-made class has no digest, and no text to keep
            return kept
        for writer, objects in self._by_writer.items():
            # An earlier release has discarded their writer, so their states have been read as those of `old`.
            if writer not in kept and self._failed_to_load.isdisjoint(objects):
                kept[writer] = old
        if self._new is not None or old.writer in needed:  # it may write a state before the change is applied
            kept[old.writer] = old
        return kept

    @property
    def undoes_failed_upgrade(self) -> bool:
        """Whether the new class is an earlier one, an object has failed to load, and none has a later state."""
        new = self._new
        if new is None or self._old is None or new.version >= self._old.version:
            return False
        if not self._is_known or not all(obj.is_fresh for obj in self.newer_objects()):
            return False
        return bool(self._failed_to_load)

    def newer_objects(self) -> Iterator[UserObject]:
        """Yields the objects whose state is of a higher version than the new class."""
        for (version, _), objects in self._by_writer.items():
            if self._new is not None and version > self._new.version:
                yield from objects

    @property
    def keeps_too_many(self) -> bool:
        """Whether the change would exceed FORMER_CLASSES_MAX. Returning to a former class adds none."""
        return len(self._kept) > FORMER_CLASSES_MAX and not self._is_known

    def why_too_many(self) -> str:
        """The message that refuses a change which `keeps_too_many`."""
        _, name = self._key
        oldest, *_ = self._by_writer[min(self._by_writer)] if self._by_writer else self.objects
        return (
            f"objects have the state of more than FORMER_CLASSES_MAX = {FORMER_CLASSES_MAX} former versions of {name}:"
            f" call or delete those of the oldest, such as {oldest.name!r}"
        )

    def objects_to_upgrade(self) -> list[UserObject]:
        """The fewest objects whose upgrade to the present class would make a former class unnecessary."""
        if self._old is None:
            return []
        spare = [writer for writer in self._kept if writer != self._old.writer and writer not in self._served]
        groups = [self._by_writer[writer] for writer in spare if writer in self._by_writer]
        stuck = self._failed_to_load | {obj for obj in self.objects if obj.fault or obj.pinned_to}
        loadable = [group for group in groups if stuck.isdisjoint(group)]
        return min(loadable, key=len, default=[])

    def commands(self) -> list[Define | Forget]:
        """The commands that update the reserved namespaces, also those of removed classes whose objects are gone."""
        commands: list[Define | Forget] = []
        for key, former in self._classes.former.items():
            if key == self._key:
                commands += [Forget(*old.key) for writer, old in former.items() if writer not in self._kept]
            elif key not in self._classes.definitions and key not in self._keys_in_use:
                commands += [Forget(*old.key) for old in former.values()]
        namespace, _ = self._key
        for writer, old in self._kept.items():
            if old is self._old:
                commands.append(Define(former_namespace(namespace, writer), old.version, old.data, replaces=True))
        return commands
