# SPDX-License-Identifier: Apache-2.0
"""Finds the object that a `Ran` entry is for, in a log that is replayed across gaps.

The entry names its object by a number, which counts all creations of objects. A lost entry may have created an object,
or have dropped one that was then created again. So an object that is made after a gap may get another number in the
replay than it has in the log.

So an entry is matched with its object by its callers, who have attached to that object by name. Only an object that no
readable entry calls, such as one that runs nothing but timers, has to be guessed from the order of creation.

An object that the snapshot has lost shifts the numbers too, if a later attachment makes it again. Nothing shows whether
the group had dropped it by then, so from there on no guess is made among several objects: the change is left out.
"""

import heapq
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Attach, Call
from replicas.machine.core import Machine
from replicas.machine.faults import ObjectIdentity
from replicas.machine.log_commands import Ran, codec
from replicas.objects.kinds.user_object import UserObject
from replicas.paxos.values import Entry, EntryKind

__all__ = ["LoggedObjects", "calls_of", "commands_in"]

CANDIDATES_MAX: Final = 16
"""How many objects are compared for an entry without callers, since the time grows with the square of their number."""

type _Handle = tuple[int, int]
"""A session, and one of its handles."""


def commands_in(values: Iterable[bytes]) -> Iterator[object]:
    """Decodes the values, and leaves out those that the machine ignores."""
    for value in values:
        with suppress(ProtocolError):
            yield codec.decode(value)


def calls_of(command: object) -> list[Call]:
    """The calls that a command is, or carries."""
    commands = commands_in(command.calls) if isinstance(command, Ran) else [command]
    return [call for call in commands if isinstance(call, Call)]


class LoggedObjects:
    """Matches the numbers in the log with the objects of `machine`, which has yet to apply `entries`.

    Callers attach to an object by its name, so one call reveals the name that belongs to a number. The entry of a
    timer has no calls, nor have the first parts of a large change. That is why all entries are read in advance.
    """

    def __init__(self, machine: Machine, entries: Iterable[Entry]) -> None:
        self.guessed: dict[ObjectIdentity, None] = {}
        """An ordered set of the candidates of all guesses. Each may have got another's change, or missed its own."""
        self._machine = machine
        self._attachments: dict[_Handle, Attach] = {}
        """The attachments to users' objects."""
        self._unattached: dict[_Handle, int] = {}
        """For a handle whose attachment is lost, the logged number of the object that it has called."""
        self._callers: dict[int, Attach] = {}
        """By logged number, the attachment of one of the object's callers."""
        self._logged: set[int] = set()
        """All numbers that the `Ran` entries name."""
        self._matched: dict[int, UserObject] = {}
        """By logged number, the objects that are known so far."""
        self._numbers: dict[UserObject, int] = {}
        """The latest logged number of each of those objects."""
        self._shift = 0
        """The logged number less the replayed one, for the object that was matched last."""
        self._unmatched: dict[UserObject, None] = {}
        """An ordered set of the objects made after the first gap that have no caller, and no logged number yet."""
        self._made = 0
        """The highest replayed number that has been considered for `_unmatched`."""
        self._made_before_gap = 0
        """Up to this number, an object that is not matched is lost or gone."""
        self._is_order_reliable = True
        for session in machine.sessions.values():
            for handle, obj in session.handles.items():
                if isinstance(obj, UserObject):
                    fields = (obj.namespace, obj.name, obj.kind, obj.arguments, obj.lifetime)
                    self._attachments[session.id, handle] = Attach(session.id, handle, *fields, create=True)
        self._read(entries)
        self._called_names = {(attach.namespace, attach.name) for attach in self._callers.values()}

    def _read(self, entries: Iterable[Entry]) -> None:
        handles: dict[tuple[int, int, int], _Handle] = {}  # by the key of a call
        for command in commands_in(entry.value for entry in entries if entry.kind == EntryKind.COMMAND):
            if isinstance(command, Attach) and command.kind == UserObject.kind:
                self._attachments[command.session, command.handle] = command
            for call in calls_of(command):
                handles[call.session, call.call_slot, call.number] = (call.session, call.handle)
            if isinstance(command, Ran):
                self._logged.add(command.object)
                for handle in [handles[key] for _, key, _ in command.steps if key in handles]:
                    if handle in self._attachments:
                        self._callers.setdefault(command.object, self._attachments[handle])
                    else:
                        self._unattached[handle] = command.object

    def on_first_gap(self) -> None:
        """Notes that the objects which exist now have their logged numbers."""
        registry = self._machine.registry
        self._made = self._made_before_gap = registry.made
        for number, obj in registry.numbers.items():
            if isinstance(obj, UserObject):
                self.match(number, obj)

    def on_lost_object_attached(self) -> None:
        """Notes that the replay makes an object which the group may have had already."""
        self._is_order_reliable = False

    def take_lost_attachment(self, call: Call) -> Attach | None:
        """If the call's `Attach` is lost, makes one from that of another caller of the same object. It does so once."""
        number = self._unattached.pop((call.session, call.handle), None)
        if number is None or number not in self._callers:
            return None
        return self._callers[number]._replace(session=call.session, handle=call.handle, create=True)

    def find(self, ran: Ran) -> UserObject | None:
        """The entry's object; None if that is unknown, or gone. A caller that uses it must call `match`."""
        if attach := self._callers.get(ran.object):
            obj = self._machine.registry.find(attach.namespace, attach.name)
        else:
            obj = self._matched.get(ran.object) or self._guess(ran)
        if not isinstance(obj, UserObject) or obj.fault is not None:
            return None
        is_for_predecessor = ran.object < self._numbers.get(obj, ran.object)  # an earlier object of the same name
        return None if is_for_predecessor else obj

    def begins_successor(self, ran: Ran, obj: UserObject) -> bool:
        """Whether a lost entry has dropped `obj`, and `ran` is the first entry of a new object with the same name.

        If so, `ran` names a higher number than `obj` has had in the log, and continues no earlier state.
        """
        return ran.object > self._numbers.get(obj, ran.object) and not ran.after

    def match(self, number: int, obj: UserObject) -> None:
        """Records that the logged `number` stands for `obj`."""
        if number not in self._matched:
            self._shift = number - obj.number
        self._matched[number] = obj
        self._numbers[obj] = number
        self._unmatched.pop(obj, None)

    def _guess(self, ran: Ran) -> UserObject | None:
        """Chooses the most probable object for an entry whose object has no logged caller.

        The candidates are the unmatched objects that are in the state which the entry continues. Several may be, since
        all new objects are in the same state. But the replay makes objects in their original order, so neighbours are
        usually shifted by the same amount. Each candidate implies such a shift, and with it a logged number for each
        other candidate. The right shift should give numbers that the log has and that are still unmatched, so the
        candidate with the most of those is chosen. In a tie, it is the one whose shift is nearest to the last match's.
        """
        if ran.object <= self._made_before_gap:
            return None
        self._collect_unmatched()
        fitting = [obj for obj in self._unmatched if obj.fault is None and obj.state == ran.after]
        expected = ran.object - self._shift
        candidates = heapq.nsmallest(CANDIDATES_MAX, fitting, key=lambda obj: abs(obj.number - expected))
        self.guessed.update(dict.fromkeys(map(ObjectIdentity.of, candidates)))
        if len(candidates) > 1 and not self._is_order_reliable:
            return None

        def agreement(candidate: UserObject) -> int:
            shift = ran.object - candidate.number
            implied = [other.number + shift for other in candidates]
            return sum(number in self._logged and number not in self._matched for number in implied)

        return max(candidates, key=agreement, default=None)  # `max` returns the first of equals, which is the nearest

    def _collect_unmatched(self) -> None:
        """Brings `_unmatched` up to date with the objects that the replay has made meanwhile."""
        registry = self._machine.registry
        for number in range(self._made + 1, registry.made + 1):
            obj = registry.numbers.get(number)
            if isinstance(obj, UserObject) and (obj.namespace, obj.name) not in self._called_names:
                self._unmatched[obj] = None
        self._made = registry.made
