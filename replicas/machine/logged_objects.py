# SPDX-License-Identifier: Apache-2.0
"""Finds the object that a `Ran` entry is for, in a log that is replayed across gaps.

The entry names its object by a number, which counts all creations of objects. A lost entry may have created an object,
or have dropped one that was then created again. So an object that is made after a gap may get another number in the
replay than it has in the log.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, TypeAlias

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Attach, Call
from replicas.machine.core import Machine
from replicas.machine.log_commands import Ran, codec
from replicas.objects.kinds.user_object import UserObject
from replicas.paxos.values import Entry, EntryKind

__all__ = ["LoggedObjects", "calls_of", "commands_in"]

CANDIDATES_MAX: Final = 16
"""How many objects are compared for an entry without callers, since the time grows with the square of their number."""

_Handle: TypeAlias = tuple[int, int]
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
        self._machine = machine
        self._attachments: dict[_Handle, Attach] = {}
        """The attachments to users' objects."""
        self._unattached: dict[_Handle, int] = {}
        """For a handle whose attachment is lost, the logged number of the object that it has called."""
        self._callers: dict[int, Attach] = {}
        """By logged number, the attachment of one of the object's callers."""
        self._logged: set[int] = set()
        self._matched: dict[int, UserObject] = {}
        """By logged number, the objects that are known so far."""
        self._numbers: dict[UserObject, int] = {}
        """The latest logged number of each of those objects."""
        self._shift = 0
        """The logged number less the replayed one, for the object that was matched last."""
        self._unmatched: dict[UserObject, None] = {}
        self._made = 0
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
        self._made = registry.made
        for number, obj in registry.numbers.items():
            if isinstance(obj, UserObject):
                self._match(number, obj)

    def take_lost_attachment(self, call: Call) -> Attach | None:
        """If the call's `Attach` is lost, makes one from that of another caller of the same object. It does so once."""
        number = self._unattached.pop((call.session, call.handle), None)
        if number is None or number not in self._callers:
            return None
        return self._callers[number]._replace(session=call.session, handle=call.handle, create=True)

    def find(self, ran: Ran) -> UserObject | None:
        """The entry's object; None if that is unknown, or gone.

        If a lost entry has dropped the object, and this one begins its successor, the former state is discarded.
        """
        number = ran.object
        if attach := self._callers.get(number):
            obj = self._machine.registry.find(attach.namespace, attach.name)
        else:
            obj = self._matched.get(number) or self._guess(ran)
        if not isinstance(obj, UserObject) or obj.fault is not None or number < self._numbers.get(obj, number):
            return None
        if number > self._numbers.get(obj, number) and not ran.after:
            obj.discard_state()
            obj.state = ()
        self._match(number, obj)
        return obj

    def _match(self, number: int, obj: UserObject) -> None:
        if number not in self._matched:
            self._shift = number - obj.number
        self._matched[number] = obj
        self._numbers[obj] = number
        self._unmatched.pop(obj, None)

    def _guess(self, ran: Ran) -> UserObject | None:
        """Finds an object without any logged call, among the new ones that are in the state that the entry continues.

        Objects are made in the same order as before, so each candidate implies logged numbers for all the others. The
        one is chosen for which most of those are in the log, and then the one that is nearest to the expected number.
        """
        registry = self._machine.registry
        for number in range(self._made + 1, registry.made + 1):
            obj = registry.numbers.get(number)
            if isinstance(obj, UserObject) and (obj.namespace, obj.name) not in self._called_names:
                self._unmatched[obj] = None
        self._made = registry.made
        fitting = [obj for obj in self._unmatched if obj.fault is None and obj.state == ran.after]
        expected = ran.object - self._shift
        nearest = heapq.nsmallest(CANDIDATES_MAX, fitting, key=lambda obj: abs(obj.number - expected))

        def agreement(candidate: UserObject) -> int:
            implied = [ran.object + other.number - candidate.number for other in nearest]
            return sum(number in self._logged and number not in self._matched for number in implied)

        return max(nearest, key=agreement, default=None)
