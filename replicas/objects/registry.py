# SPDX-License-Identifier: Apache-2.0
"""Objects by name, and their lifetimes: the only module that makes or drops one.

An object exists while it has attachments or waiters. After that a PRIVATE one is dropped, and so is any other that is
in its initial state, since making it again would change nothing. AUTOMATIC ones are dropped whatever their state one
lease after the last session that used their namespace (`reset`).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.limits import OP_BYTES_MAX
from dthreading.wire.messages import Attach, Lifetime
from replicas.objects import KINDS
from replicas.objects.base import Refused, Replicated, Services
from replicas.objects.usage import NOWHERE, Usage

__all__ = ["GONE", "Namespace", "Registry"]

_LIFETIMES: Final = tuple(map(int, Lifetime))

ARGUMENTS_SHOWN: Final = 200
"""The most characters of an object's arguments in an error."""

GONE: Final = Refused("gone", "the object was deleted, or has ended with the last session that used it")


@dataclass(slots=True)
class Namespace:
    """The number of sessions that use a namespace, and the objects that are dropped one lease after the last."""

    sessions: int = 0
    epoch: int = 0
    """The slot in which a session last joined, which makes any Reset proposed earlier stale."""
    automatic: dict[int, Replicated] = field(default_factory=dict)


class Registry:
    """All objects of the state."""

    def __init__(self, machine: Services) -> None:
        self._machine = machine
        self.objects: dict[tuple[str, str], Replicated] = {}
        self.numbers: dict[int, Replicated] = {}
        """The same by number, in the order of creation."""
        self.namespaces: dict[str, Namespace] = {}
        self.idle: dict[str, int] = {}
        """Namespaces without sessions that have automatic objects, with their epochs: what a leader may reset."""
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
        if found is None:
            found = self._make(wanted)
        elif found.kind != wanted.kind or not found.admit(wanted.arguments):
            self._admit_other_limit(found, wanted)
        self._machine.touch(found)
        if wanted.lifetime < found.lifetime:
            self._extend_lifetime(found, wanted.lifetime)
        found.attached += 1
        return found

    def _admit_other_limit(self, found: Replicated, wanted: Attach) -> None:
        """Raises Refused, unless only the limit differs and the object accepts that."""
        is_possible = self._machine.limits.machine_version >= RESIZE_SINCE and found.kind == wanted.kind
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
        if made.lifetime == Lifetime.AUTOMATIC:
            self.namespaces[made.namespace].automatic[made.number] = made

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
        if found.lifetime == Lifetime.AUTOMATIC:
            del self.namespaces[found.namespace].automatic[found.number]
        found.lifetime = lifetime
        if lifetime == Lifetime.AUTOMATIC:
            self.namespaces[found.namespace].automatic[found.number] = found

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
                initial = obj.fault is None and obj.is_initial()
                if initial or (obj.lifetime == Lifetime.PRIVATE and not obj.is_needed()):
                    self.drop(obj)

    def drop(self, dropped: Replicated) -> None:
        """Removes an object that has no waiters."""
        self._machine.touch(dropped)
        for session in tuple(dropped.holders()):
            self._machine.remove_holder(session, dropped)
        dropped.fault = GONE
        dropped.dropped()
        self._machine.clock.alarms.set(dropped.number, None)
        del self.objects[dropped.namespace, dropped.name]
        del self.numbers[dropped.number]
        self._discount(dropped)
        if dropped.lifetime == Lifetime.AUTOMATIC:
            del self.namespaces[dropped.namespace].automatic[dropped.number]
            self._check_idle(dropped.namespace)

    # --- namespaces

    def join(self, namespace: str, slot: int) -> None:
        """A session begins to use the namespace."""
        known = self.namespaces.get(namespace)
        if known is None:
            known = self.namespaces[namespace] = Namespace()
        known.sessions += 1
        known.epoch = slot
        self.idle.pop(namespace, None)

    def leave(self, namespace: str) -> bool:
        """A session that used the namespace has ended. True when it was the last and left something to reset."""
        known = self.namespaces[namespace]
        assert known.sessions > 0
        known.sessions -= 1
        self._check_idle(namespace)
        return namespace in self.idle

    def _check_idle(self, namespace: str) -> None:
        known = self.namespaces[namespace]
        if known.sessions:
            return
        if known.automatic:
            self.idle[namespace] = known.epoch
        else:
            self.idle.pop(namespace, None)
            del self.namespaces[namespace]

    def find_idle(self) -> None:
        """Computes `idle` after a restore."""
        self.idle = {name: known.epoch for name, known in self.namespaces.items() if not known.sessions}

    def reset(self, namespace: str, epoch: int) -> None:
        """Drops the automatic objects of an idle namespace, unless a session has joined since `epoch`."""
        if self.idle.get(namespace) != epoch:
            return
        for automatic in list(self.namespaces[namespace].automatic.values()):
            assert not automatic.attached, "whoever attaches uses the namespace"
            self.drop(automatic)


def _mismatch(found: Replicated, wanted: Attach) -> str:
    if found.kind == wanted.kind == "Object":
        own, other = found.arguments[0], wanted.arguments[0]
        what = f"was made with other arguments of {own}()" if own == other else f"is a {own}, not a {other}"
        return f"{wanted.name!r} in namespace {wanted.namespace!r} {what}"
    return (
        f"{wanted.name!r} in namespace {wanted.namespace!r} is a {_describe(found.kind, found.arguments)},"
        f" not a {_describe(wanted.kind, wanted.arguments)}"
    )


def _describe(kind: str, arguments: tuple[object, ...]) -> str:
    if kind == "Object":  # of a user's class
        kind, arguments = str(arguments[0] if arguments else kind)[:ARGUMENTS_SHOWN], ()
    return f"{kind}({', '.join(map(repr, arguments))[:ARGUMENTS_SHOWN]})"
