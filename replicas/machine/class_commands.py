# SPDX-License-Identifier: Apache-2.0
"""Applies `Define` and `Forget`, which change users' classes, to the catalogue and to the objects of those classes.

A *former class* is an earlier text of a replicated class, which a deploy has replaced. The group needs it in three
cases, and otherwise drops it at the next change of the class:

- An object's stored state was last written by it. The version and digest of that text are the state's *writer*.
- Programs of its version may still call, because the present class lists that version in `@replicated(serves=...)`. The
  former class is then *served*.
- An object is *pinned* to it: see `attachments`.

Former classes are kept in a reserved namespace, so that a worker can translate their state. A stored log below machine
version 7 has ordinary entries for that.

`ClassChange` decides which former classes the group keeps, and whether it may go back to one.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire import messages
from dthreading.wire.classes.program import NO_OPTIONS, PROGRAM_BYTES_MAX
from replicas.machine import attachments
from replicas.machine.log_commands import Define, Forget
from replicas.machine.state import MachineState
from replicas.migration.versions import CLEAN_DROPS_SINCE, FORMER_CLASSES_SINCE, OWN_CLASSES_SINCE
from replicas.objects.base import Guard, Refused, Replicated
from replicas.objects.class_catalogue import ClassKey, Definition, FormerClasses, Writer, former_namespace, is_reserved
from replicas.objects.class_versions import refusal_after
from replicas.objects.registry import GONE
from replicas.objects.user_object import UserObject

FORMER_CLASSES_MAX: Final = 32
"""The most former versions of one class. Each is in every snapshot, and a worker may have to load them all."""


class ClassChange:
    """The consequences of replacing the class `key` with `new`, or of removing it if `new` is None. Changes nothing.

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
        self._remaining = self._choose_remaining()

    def _examine(self, obj: UserObject) -> None:
        key = obj.class_key
        self._keys_in_use.add(key)
        if key == self._key:
            self.objects.append(obj)
            if obj.has_failed_to_load:
                self._failed_to_load.add(obj)

    def _choose_remaining(self) -> FormerClasses:
        """Returns the former classes that the group still needs after the change."""
        pins = {obj.pinned_to for obj in self.objects if self._new is not None}
        needed = self._by_writer.keys() | self._served | pins
        remaining = {writer: former for writer, former in self._former.items() if writer in needed}
        old = self._old
        if old is None or not old.digest:  # a ready-made class has no digest, and no text to keep
            return remaining
        for writer, objects in self._by_writer.items():
            # An earlier release has discarded their writer, so their states have been read as those of `old`.
            if writer not in remaining and self._failed_to_load.isdisjoint(objects):
                remaining[writer] = old
        if self._new is not None or old.writer in needed:  # it may write a state before the change is applied
            remaining[old.writer] = old
        return remaining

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
        return len(self._remaining) > FORMER_CLASSES_MAX and not self._is_known

    def why_too_many(self) -> str:
        """Returns the message that refuses a change which `keeps_too_many`."""
        _, name = self._key
        oldest, *_ = self._by_writer[min(self._by_writer)] if self._by_writer else self.objects
        return (
            f"objects have the state of more than FORMER_CLASSES_MAX = {FORMER_CLASSES_MAX} former versions of {name}:"
            f" call or delete those of the oldest, such as {oldest.name!r}"
        )

    def objects_to_upgrade(self) -> list[UserObject]:
        """Returns the fewest objects whose upgrade to the present class would make a former class unnecessary."""
        if self._old is None:
            return []
        spare = [writer for writer in self._remaining if writer != self._old.writer and writer not in self._served]
        groups = [self._by_writer[writer] for writer in spare if writer in self._by_writer]
        stuck = self._failed_to_load | {obj for obj in self.objects if obj.fault or obj.pinned_to}
        loadable = [group for group in groups if stuck.isdisjoint(group)]
        return min(loadable, key=len, default=[])

    def commands(self) -> list[Define | Forget]:
        """Returns the commands that update the reserved namespaces, also for removed classes whose objects are gone."""
        commands: list[Define | Forget] = []
        for key, former in self._classes.former.items():
            if key == self._key:
                commands += [Forget(*old.key) for writer, old in former.items() if writer not in self._remaining]
            elif key not in self._classes.definitions and key not in self._keys_in_use:
                commands += [Forget(*old.key) for old in former.values()]
        namespace, _ = self._key
        for writer, old in self._remaining.items():
            if old is self._old:
                commands.append(Define(former_namespace(namespace, writer), old.version, old.data, replaces=True))
        return commands


# --- Applying the commands


def change_classes(state: MachineState, command: Define | Forget) -> None:
    """Updates the catalogue, and then the attachments and objects of the class if that has changed."""
    if isinstance(command, Forget):
        _forget(state, command)
    else:
        _define(state, command)


def why_refused(state: MachineState, new: Definition, change: ClassChange, *, replaces: bool) -> str | None:
    """Returns why the group cannot take `new`, if so. The number of former classes is not considered."""
    if not new.options.serves_only_below(new.version):
        return f"version {new.version} of {new.name} can serve only earlier versions"
    if change.undoes_failed_upgrade and state.limits.machine_version >= FORMER_CLASSES_SINCE:
        return None
    if _is_confined(state, new) and state.classes.find(*new.key) is not None:
        return None  # each object checks its own version
    return state.classes.why_refused(new, replaces=replaces)


def _define(state: MachineState, command: Define) -> None:
    """Adds or replaces the class, unless it is refused. The leader gives the reason when the request is repeated."""
    if len(command.program) > PROGRAM_BYTES_MAX:
        return
    # The leader has checked the depth of the trees, through which the digest recurses.
    try:
        new = Definition(command.namespace, command.version, command.program)
    except ProtocolError:
        return
    old = state.classes.find(*new.key)
    if old is not None and old.identity == new.identity:
        return  # the group has this class already
    if new.options != NO_OPTIONS and state.limits.machine_version < FORMER_CLASSES_SINCE:
        return
    change = ClassChange(state, new.key, new, Guard)
    if why_refused(state, new, change, replaces=command.replaces):
        return
    if _keeps_former(state, command):
        if change.keeps_too_many:
            return
        _keep_former(state, change)
    if change.undoes_failed_upgrade:
        for obj in change.newer_objects():  # they are in their initial state, which the earlier class makes anew
            state.touch(obj)
            with Guard(obj):
                obj.discard_state()
    state.classes.add(new)
    if old is not None and old.writer != new.writer and _is_confined(state, new):
        _pin_objects(state, change, old)
        return
    if old is not None and (refusal := refusal_after(old, new, state.limits.machine_version)):
        _detach_outdated(state, old, refusal, spares_private=new.version == old.version)
    _update_objects(state, [obj for obj in change.objects if obj.pinned_to is None])


def _forget(state: MachineState, command: Forget) -> None:
    """Removes the class, if the group has it, and notifies its objects."""
    key = command.namespace, command.name
    if state.classes.find(*key) is None:
        return
    change = ClassChange(state, key, None, Guard)
    if _keeps_former(state, command):
        _keep_former(state, change)
    state.classes.remove(*key)
    _update_objects(state, change.objects)


def _keeps_former(state: MachineState, command: Define | Forget) -> bool:
    """Whether the command itself updates the former classes. An older log has further commands for that."""
    return state.limits.machine_version >= FORMER_CLASSES_SINCE and not is_reserved(command.namespace)


def _keep_former(state: MachineState, change: ClassChange) -> None:
    """Stores and removes former classes as the change requires."""
    for command in change.commands():
        if isinstance(command, Forget):
            state.classes.remove(command.namespace, command.name)
        else:
            former = Definition(command.namespace, command.version, command.program)
            state.classes.remove(*former.key)  # so that it becomes the last
            state.classes.add(former)


def _update_objects(state: MachineState, objects: list[UserObject]) -> None:
    """Notifies the objects of a class that was added, replaced or removed."""
    for obj in objects:
        if obj.number in state.registry.numbers:  # otherwise it was dropped with its last attachment
            state.touch(obj)
            with Guard(obj):
                obj.class_changed()


def _is_confined(state: MachineState, new: Definition) -> bool:
    """Whether the class applies only to the objects that are opened with it: see `attachments`."""
    return new.is_interactive and state.limits.machine_version >= OWN_CLASSES_SINCE


def _pin_objects(state: MachineState, change: ClassChange, old: Definition) -> None:
    """Leaves each object with the class that it has had."""
    for obj in change.objects:
        state.touch(obj)
        with Guard(obj):
            obj.pin(obj.pinned_to or old.writer)


def _detach_outdated(state: MachineState, old: Definition, refusal: Refused, *, spares_private: bool) -> None:
    """Ends the attachments to objects of a class that was replaced. Later calls on those handles get `refusal`.

    A private object is dropped with its last attachment. With `spares_private`, private objects stay attached.
    """

    def is_outdated(obj: Replicated) -> bool:
        if not isinstance(obj, UserObject) or (obj.namespace, obj.class_name) != old.key:
            return False
        if obj.fault is GONE and state.limits.machine_version >= CLEAN_DROPS_SINCE:
            return False  # a replica that has loaded a snapshot has only the refusal GONE for this handle
        return not (spares_private and obj.lifetime == messages.Lifetime.PRIVATE)

    attachments.refuse_handles(state, is_outdated, refusal)
