# SPDX-License-Identifier: Apache-2.0
"""Objects by name, and their lifetimes: the only module that makes or drops one.

An object exists while it has attachments or waiters. After that it is dropped if it is in its initial state, since
making it again would change nothing. Otherwise a PRIVATE one lasts while a process keeps it, and an AUTOMATIC one as
long as its run: see `owners`.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.handles import FLAGS_SINCE, TEMPORARY, flags_of
from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.limits import OP_BYTES_MAX
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.notes import NOTES_SINCE
from replicas.objects import KINDS
from replicas.objects.base import Refused, Replicated, Services
from replicas.objects.kinds.failed_items import check_failed_name
from replicas.objects.owners import Owners
from replicas.objects.usage import NOWHERE, Usage

__all__ = ["GONE", "Registry"]

_LIFETIMES: Final = tuple(map(int, Lifetime))

ARGUMENTS_SHOWN: Final = 200
"""The most characters of an object's arguments in an error."""

GONE: Final = Refused("gone", "the object was deleted, or has ended with the last session that used it")


class Registry:
    """All objects of the state."""

    def __init__(self, machine: Services) -> None:
        self._machine = machine
        self.objects: dict[tuple[str, str], Replicated] = {}
        self.numbers: dict[int, Replicated] = {}
        """The same by number, in the order of creation."""
        self.owners = Owners()
        self.made = 0
        """How many objects have ever been made: the latest one's number."""
        self.inherited: int | None = None
        """The number of the last object that was made by programs of version 0.1.0; None: nobody has asked yet."""
        self.usages: dict[str, Usage] = {}
        """The usage of each namespace that has objects."""
        self._putters: dict[int, int] = {}
        self.moved: dict[tuple[str, str], str] = {}
        """For (old namespace, name), the namespace that the object was moved to."""
        self.marked: list[Replicated] = []
        """The objects that the next `sweep` checks."""

    # --- objects

    def attach(self, wanted: Attach) -> Replicated:
        """Finds or makes the object, and counts one more attachment.

        Raises:
            Refused: it is another kind, has other arguments, is gone, or its name is too long.

        """
        if wanted.lifetime not in _LIFETIMES:
            raise Refused("value", f"{wanted.lifetime} is no lifetime")
        if wanted.kind not in KINDS or KINDS[wanted.kind].since > self._machine.limits.machine_version:
            raise Refused("type", f"{wanted.kind[:OP_BYTES_MAX]!r} is no kind of object that these replicas know")
        if wanted.lifetime == Lifetime.NAMED and (wanted.namespace, wanted.name) in self.moved:
            wanted = wanted._replace(namespace=self.namespace_of(wanted.namespace, wanted.name))
        found = self.objects.get((wanted.namespace, wanted.name))
        check_failed_name(self._machine, wanted, found)
        if found is None:
            found = self._make(wanted)
        elif found.kind != wanted.kind or not found.admit(wanted.arguments):
            self._admit_other_limit(found, wanted)
        self._machine.touch(found)
        if flags_of(wanted.handle) & TEMPORARY and self._machine.limits.machine_version >= FLAGS_SINCE:
            self._make_temporary(found)
        elif wanted.lifetime < found.lifetime and not found.is_temporary:
            self._extend_lifetime(found, wanted.lifetime)
        found.attached += 1
        return found

    def _admit_other_limit(self, found: Replicated, wanted: Attach) -> None:
        """Raises Refused, unless only the limit differs and the object accepts that."""
        is_possible = self._machine.limits.machine_version >= RESIZE_SINCE and found.kind == wanted.kind
        if is_possible and self._machine.limits.machine_version >= FLAGS_SINCE and found.parameter_names:
            found.edit(wanted)
            return
        if not is_possible or not found.differs_in_limit(wanted.arguments):
            raise Refused("mismatch", _mismatch(found, wanted))
        if not found.admit_limit(wanted):
            advice = "the new limit takes effect when no process uses the old one, or with `dthreading resize`"
            raise Refused("mismatch", f"{_mismatch(found, wanted)}: {advice}")

    def _make(self, wanted: Attach) -> Replicated:
        limit = self._machine.limits.name_bytes_max
        if len(wanted.name.encode()) > limit or len(wanted.namespace.encode()) > limit:
            raise Refused("limit", f"a name or namespace of more than {limit} bytes (name_bytes_max)")
        if not wanted.create:
            raise Refused("gone", f"{wanted.kind} {wanted.name!r} has ended with the last session that used it")
        made = KINDS[wanted.kind](self._machine, *wanted.arguments)
        self.made += 1
        made.number = self.made
        made.namespace, made.name, made.lifetime = wanted.namespace, wanted.name, wanted.lifetime
        if made.lifetime == Lifetime.AUTOMATIC:
            has_runs = self._machine.limits.machine_version >= NOTES_SINCE
            made.run = (has_runs and self.owners.run_of(made.namespace, made.name)) or made.namespace
        made.created()
        self.put(made)
        return made

    def find(self, namespace: str, name: str) -> Replicated | None:
        """The object of that name, following moves."""
        return self.objects.get((self.namespace_of(namespace, name), name))

    def namespace_of(self, namespace: str, name: str) -> str:
        """The namespace where an object of that name is, or would be made."""
        while (namespace, name) not in self.objects and (namespace, name) in self.moved:
            namespace = self.moved[namespace, name]
        return namespace

    def move(self, namespace: str, name: str, to: str) -> None:
        """Moves a named object to the namespace `to`, unless the name is taken there."""
        found = self.objects.get((namespace, name))
        is_taken = (to, name) in self.objects or (to, name) in self.moved  # the latter would make a cycle
        if found is None or found.lifetime != Lifetime.NAMED or is_taken:
            return
        self._machine.touch(found)
        del self.objects[namespace, name]
        self._discount(found)
        found.namespace = to
        self._count(found)
        self.objects[to, name] = found
        self.moved[namespace, name] = to

    def put(self, made: Replicated) -> None:
        """Adds an object that was just made or restored."""
        self.objects[made.namespace, made.name] = made
        self.numbers[made.number] = made
        self._count(made)
        for key in made.keepers if made.run is None else (made.run, *made.keepers):
            self.owners[key].objects[made.number] = made

    def _count(self, obj: Replicated) -> None:
        usage = self.usages.get(obj.namespace)
        if usage is None:
            usage = self.usages[obj.namespace] = Usage(self._putters)
        usage.objects += 1
        usage.waiters += sum(map(len, obj.queues))
        for putter, size in obj.stored.items():
            usage.add_bytes(putter, size)
        obj.usage = usage

    def _discount(self, obj: Replicated) -> None:
        usage, obj.usage = obj.usage, NOWHERE
        usage.objects -= 1
        usage.waiters -= sum(map(len, obj.queues))
        for putter, size in obj.stored.items():
            usage.add_bytes(putter, -size)
        if not usage.objects:
            del self.usages[obj.namespace]

    def _extend_lifetime(self, found: Replicated, lifetime: int) -> None:
        found.lifetime = lifetime
        self._set_run(found, found.namespace if lifetime == Lifetime.AUTOMATIC else None)

    def _make_temporary(self, found: Replicated) -> None:
        found.is_temporary, found.lifetime = True, int(Lifetime.AUTOMATIC)
        if found.run is None:
            self._set_run(found, self.owners.run_of(found.namespace, found.name) or found.namespace)

    def _set_run(self, obj: Replicated, run: str | None) -> None:
        if obj.run is not None:
            self.owners.disown(obj.run, obj)
        obj.run = run
        if run is not None:
            self.owners[run].objects[obj.number] = obj

    def release(self, obj: Replicated) -> None:
        """One attachment or pin less."""
        self._machine.touch(obj)
        assert obj.attached > 0
        obj.attached -= 1
        self.mark_for_sweep(obj)

    def mark_for_sweep(self, obj: Replicated) -> None:
        """It may be unused now: `sweep` checks that when the command has been applied."""
        if not obj.attached:
            self.marked.append(obj)

    def sweep(self) -> None:
        """Drops the marked objects that are unused."""
        while self.marked:  # dropping one object may mark another
            marked, self.marked = self.marked, []
            for obj in marked:
                if obj.attached or any(obj.queues) or obj.fault is GONE:
                    continue
                if obj.lifetime == Lifetime.PRIVATE and obj.keepers:
                    continue
                has_news = obj.lost_tasks and obj.keepers
                initial = obj.fault is None and obj.is_initial() and not has_news
                if initial or (obj.lifetime == Lifetime.PRIVATE and not obj.is_needed()):
                    self.drop(obj)

    def drop(self, dropped: Replicated, reason: str = "") -> None:
        """Removes an object that has no waiters. With a `reason`, the absent processes that knew it are told."""
        self._machine.touch(dropped)
        for process in dropped.keepers:
            self.owners.disown(process, dropped)
            if reason:
                self.owners.note_loss(process, dropped, reason)
        for session in tuple(dropped.holders()):
            self._machine.remove_holder(session, dropped)
        dropped.fault = GONE
        dropped.dropped()
        self._machine.clock.alarms.set(dropped.number, None)
        del self.objects[dropped.namespace, dropped.name]
        del self.numbers[dropped.number]
        self._discount(dropped)
        self._set_run(dropped, None)

    # --- owners

    def keep(self, process: str, obj: Replicated) -> None:
        """Makes that process an owner of the object."""
        kept = self.owners[process].objects
        if obj.number not in kept:
            self._machine.touch(obj)
            obj.keepers += (process,)
            kept[obj.number] = obj

    def move_to_run(self, namespace: str, name: str) -> None:
        """Takes an unnamed object from its namespace, if nobody is attached to it."""
        found, run = self.objects.get((namespace, name)), self.owners.run_of(namespace, name)
        if found is not None and run and found.run == namespace and not (found.attached or any(found.queues)):
            self._machine.touch(found)
            self._set_run(found, run)

    def end_owner(self, key: str, reason: str = "") -> None:
        """Drops the objects of an idle run or namespace, or takes a process's from it. `reason` is as for `drop`."""
        for _, obj in sorted(self.owners[key].objects.items()) if key in self.owners else ():
            if obj.run == key:
                assert not obj.attached, "whoever attaches joins the run"
                self.drop(obj, reason)
                continue
            self._machine.touch(obj)
            obj.keepers = tuple([other for other in obj.keepers if other != key])
            self.owners.disown(key, obj)
            self.mark_for_sweep(obj)
            if reason and obj.lifetime != Lifetime.NAMED:
                self.owners.note_loss(key, obj, reason)


def _mismatch(found: Replicated, wanted: Attach) -> str:
    if found.kind == wanted.kind == "Object":
        own, other = found.arguments[0], wanted.arguments[0]
        what = f"was made with other arguments of {own}()" if own == other else f"is a {own}, not a {other}"
        return f"{wanted.name!r} in namespace {wanted.namespace!r} {what}"
    is_brief = found.kind != wanted.kind and found.machine.limits.machine_version >= FLAGS_SINCE
    own, other = (_describe(one.kind, one.arguments, is_brief=is_brief) for one in (found, wanted))
    return f"{wanted.name!r} in namespace {wanted.namespace!r} is a {own}, not a {other}"


def _describe(kind: str, arguments: tuple[object, ...], *, is_brief: bool) -> str:
    if kind == "Object":  # of a user's class
        kind, arguments = str(arguments[0] if arguments else kind)[:ARGUMENTS_SHOWN], ()
    return f"{kind}({', '.join(map(repr, () if is_brief else arguments))[:ARGUMENTS_SHOWN]})"
