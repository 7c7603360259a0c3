# SPDX-License-Identifier: Apache-2.0
"""Follows objects through a log that has gaps, for `lenient_replay.py`. It does no I/O.

- `LostObjects` finds the objects that may differ because the snapshot has lost others, so that the report can name
  them.
- `LoggedObjects` finds the user's object that a `Ran` entry is for, although a gap may have shifted the objects'
  numbers.
- `drop_uploads` drops the large items and values of which a part may be lost.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.codec import unpack_state
from dthreading.wire.kinds.containers import TRANSACT, unpack_step_numbers
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX, GET_FIRST
from dthreading.wire.messages import Attach, Call
from replicas.machine.bugs import Fault, ObjectIdentity, ignoring_bugs
from replicas.machine.core import Machine
from replicas.machine.log_commands import Finish, Ran, Reset, codec
from replicas.machine.sessions import Session, handles_of
from replicas.machine.snapshot_records import ObjectRecord, RecordType, split_records
from replicas.machine.state import MachineState
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.containers.container import Container
from replicas.objects.queues.failed_items import has_max_deliveries
from replicas.objects.queues.getters import GetFirstRequest
from replicas.objects.queues.queue import Queue
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.objects.registry import GONE
from replicas.objects.user_object import UserObject
from replicas.paxos.values import Entry, EntryKind

# --- objects that a snapshot has lost

QUEUE_KINDS: Final = tuple(kind for kind, cls in KINDS.items() if issubclass(cls, Queue))
"""The kinds of queues that can have failed items."""

type _Used = ObjectIdentity | None
"""An object that a call has used. None is an object that is gone, which may or may not be a lost one."""


class Affected(NamedTuple):
    """The objects that are linked to a lost one, by the kind of their link."""

    by_calls: list[ObjectIdentity]
    by_failed_items: list[ObjectIdentity]
    """Some of these may never have existed: see `LostObjects.has_seen`."""


class LostObjects:
    """Follows the objects that a snapshot has lost through the log after it, to tell what else is affected.

    Data passes between objects in two ways. One call may use several, as a transaction does, and a queue exchanges
    items with the queue of its failed items. Nobody can say what either has done if it depended on a lost object. So
    all objects that are *linked* to a lost one in these ways count as affected, directly or through others, and in
    whichever order.

    A lost object may also have made a process join its run (see `machine/lifetimes.py`). The replay then ignores the
    entry that ends this run, so the run's other objects may keep data that the group has dropped.

    A new operation with several objects must be known to `handles_of`, and also to `_used_by_waiter` if it can wait.
    Otherwise the report leaves out what it has affected. Nothing here changes the state.

    The lost objects are those among `faults`, which `state` was loaded without. `lenient_replay.py` makes one instance
    for each replay, and applies the entries to `state` between the calls of its methods.
    """

    def __init__(self, state: MachineState, faults: Iterable[Fault]) -> None:
        self._state = state
        self._names = dict.fromkeys(fault.subject for fault in faults if isinstance(fault.subject, ObjectIdentity))
        """An ordered set of the lost objects."""
        self._links: defaultdict[_Used, dict[_Used, None]] = defaultdict(dict)
        """For each object, an ordered set of those that a call has linked to it."""
        self._can_fail: dict[tuple[str, str], bool] = {(lost.namespace, lost.name): True for lost in self._names}
        """By namespace and name, the queues of the snapshot and the log, and whether they have had `max_deliveries`.

        A lost object counts as such a queue unless its first record can be read.
        """
        self.outlasting: dict[ObjectIdentity, None] = {}
        """An ordered set of the objects whose owner the log has ended, and the replay has not."""

    def includes(self, attach: Attach) -> bool:
        """Whether the attachment names a lost object."""
        return ObjectIdentity(*self._name_in(attach), attach.kind) in self._names

    def has_seen(self, queue: ObjectIdentity) -> bool:
        """Whether that queue is known to have existed. Otherwise only the name of another one suggests it."""
        name = queue.namespace, queue.name
        return name in self._can_fail or name in self._state.registry.objects

    def note_snapshot(self, snapshot: Iterable[bytes]) -> None:
        """Reads the waiting calls and the queues' options from the snapshot. Call it before the first entry.

        The state lacks those of the lost objects.
        """
        session = None
        for body in split_records(snapshot):
            with ignoring_bugs():  # the loader has named such a record
                match unpack_state(body):
                    case RecordType.SESSION, session_id, *_:
                        session = self._state.sessions.get(session_id)
                    case RecordType.WAIT, *_, operation, _, payload if session is not None:
                        self._link(self._used_by_waiter(session, operation, payload))
                    case RecordType.OBJECT, *fields:
                        obj = ObjectRecord(*fields[: len(ObjectRecord._fields)])
                        if obj.kind in QUEUE_KINDS:
                            self._can_fail[obj.namespace, obj.name] = has_max_deliveries(obj.kind, obj.arguments)

    def note_attach(self, attach: Attach) -> None:
        """Notes whether the attachment's queue can have failed items. Call it before the attachment is applied."""
        if self._names and attach.kind in QUEUE_KINDS:
            name = self._name_in(attach)
            self._can_fail[name] = self._can_fail.get(name) or has_max_deliveries(attach.kind, attach.arguments)

    def note_ending(self, ending: Finish | Reset) -> None:
        """Notes the objects that will outlast their owner, because the replay ignores the end of that owner.

        Call it before the end is applied. An owner's epoch is the slot at which it was last joined, so a lower epoch
        than the entry's shows that the replay has missed a join.
        """
        owner = self._state.registry.owners.get(ending.owner)
        if self._names and owner is not None and owner.epoch < ending.epoch:
            self.outlasting.update(dict.fromkeys(map(ObjectIdentity.of, owner.objects.values())))

    def note_call(self, call: Call) -> None:
        """Links the objects that the call uses. Call it before the call is applied."""
        session = self._state.sessions.get(call.session)
        if self._names and session is not None:
            self._link(_attached(session, handles_of(call)))

    def affected(self) -> Affected:
        """Follows the links from the lost objects, breadth first. Call it after the last entry.

        The search also begins at None, which stands for all objects that are gone. So the result may include an object
        that was only used together with a deleted one. Each object is listed once, under the link that reached it
        first, and the lost ones are not listed.
        """
        affected = Affected([], [])
        reached: list[_Used] = [None, *self._names]
        seen = set(reached)
        for used in reached:  # the list grows meanwhile
            links = [(other, affected.by_calls) for other in self._links.get(used, ())]
            links += [(other, affected.by_failed_items) for other in self._linked_by_failed_items(used)]
            for other, names in links:
                if other is not None and other not in seen:
                    seen.add(other)
                    reached.append(other)
                    names.append(other)
        return affected

    def successors_in(self, state: MachineState) -> list[ObjectIdentity]:
        """The names of lost objects that later attachments have made again, and that `state` still has."""
        return [name for name in self._names if (name.namespace, name.name) in state.registry.objects]

    def _name_in(self, attach: Attach) -> tuple[str, str]:
        return self._state.registry.namespace_of(attach.namespace, attach.name), attach.name

    def _link(self, objects: list[_Used]) -> None:
        """Links the objects of one call. Links to the first are enough, since `affected` follows them indirectly."""
        for other in objects[1:]:
            self._links[objects[0]][other] = None
            self._links[other][objects[0]] = None

    def _used_by_waiter(self, session: Session, operation: str, payload: Any) -> list[_Used]:
        """The objects of a waiting call, if it is of an operation that may have several.

        `payload` is the `Waiter.payload` that the operation has parked with, so this must follow changes of its form.
        """
        if operation == TRANSACT:
            handles, *_ = payload
            return _attached(session, unpack_step_numbers(handles))
        if operation == GET_FIRST:
            queues = map(self._state.registry.numbers.get, GetFirstRequest(*payload).queues)
            return [None if queue is None else ObjectIdentity.of(queue) for queue in queues]
        return []

    def _linked_by_failed_items(self, queue: _Used) -> Iterator[ObjectIdentity]:
        """Yields the queue from which `queue` gets failed items, and the one to which it may send its own.

        Only names tell that: the failed items of a queue are in the queue whose name adds `FAILED_SUFFIX` to its own.
        """
        if queue is None or queue.kind not in QUEUE_KINDS:
            return
        if queue.name.endswith(FAILED_SUFFIX):
            yield self._queue_named(queue.namespace, queue.name.removesuffix(FAILED_SUFFIX))
        failed = ObjectIdentity(queue.namespace, queue.name + FAILED_SUFFIX, Queue.kind)
        if self._can_fail.get((queue.namespace, queue.name)) or self.has_seen(failed):
            yield failed

    def _queue_named(self, namespace: str, name: str) -> ObjectIdentity:
        """The queue of that name, with its kind if that is known. It may have been dropped for lack of its items."""
        if isinstance(obj := self._state.registry.find(namespace, name), Queue):
            return ObjectIdentity.of(obj)
        candidates = (ObjectIdentity(namespace, name, kind) for kind in QUEUE_KINDS)
        known = (queue for queue in candidates if queue in self._names or queue in self._links)
        return next(known, ObjectIdentity(namespace, name, Queue.kind))


def _attached(session: Session, handles: Iterable[int]) -> list[_Used]:
    """The objects of these handles, and one None if any is gone. Unknown and refused handles are left out."""
    targets = [session.handles.get(handle) for handle in handles]
    used: list[_Used] = [ObjectIdentity.of(obj) for obj in targets if isinstance(obj, Replicated)]
    if any(target is GONE for target in targets):
        used.append(None)
    return used


# --- finding the object of a `Ran` entry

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
    """Matches the numbers in `Ran` entries with the objects of `machine`, which has yet to apply `entries`.

    An entry names its object by a number, which counts all creations of objects. A lost entry may have created an
    object, or have dropped one that was then created again. Suppose that the lost entry has created number 7. The next
    object is number 8 in the log, but number 7 in the replay, and its changes would go to another object.

    So an entry is matched with its object by its callers, who have attached to that object by name: one call reveals
    the name that belongs to a number. The entry of a timer has no calls, nor have the first parts of a large change.
    That is why all entries are read in advance. Only an object that no readable entry calls, such as one that runs
    nothing but timers, has to be guessed from the order of creation.

    An object that the snapshot has lost shifts the numbers too, if a later attachment makes it again. Nothing shows
    whether the group had dropped it by then. So from there on no guess is made among several objects, and the change is
    left out.

    The replay calls `on_first_gap` once, when it has applied the entries before that gap. For each later entry, it
    calls `take_lost_attachment` for the calls in it. For a `Ran` entry it then calls `find`, `begins_successor` and
    `match`, in that order, since `match` overwrites the number with which the other two compare.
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
        """Whether a guess may rely on the order of creation. It is false once a lost object has been made again."""
        for session in machine.sessions.values():
            for handle, obj in session.handles.items():
                if isinstance(obj, UserObject):
                    fields = (obj.namespace, obj.name, obj.kind, obj.arguments, obj.lifetime)
                    self._attachments[session.id, handle] = Attach(session.id, handle, *fields, create=True)
        self._read(entries)
        self._called_names = {(attach.namespace, attach.name) for attach in self._callers.values()}
        """The namespace and name of each object that its callers identify, and that is therefore never guessed."""

    def _read(self, entries: Iterable[Entry]) -> None:
        """Collects the attachments, and a caller for each logged number, from all entries."""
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
        return self._callers[number]._replace(session=call.session, handle=call.handle, create=True, detaches=0)

    def find(self, ran: Ran) -> UserObject | None:
        """Returns the entry's object, or None if it is unknown or gone. Code that uses the result must call `match`."""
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


# --- uploads that a gap has cut

type _Parts = set[tuple[bytes, int]]
"""The item reference and the index of each part."""


def parts_in(entries: Iterable[Entry]) -> _Parts:
    """The parts that these entries send."""
    parts = set()
    for command in commands_in(entry.value for entry in entries if entry.kind == EntryKind.COMMAND):
        match command:
            case Call(operation="add_part" | "stage", arguments=(bytes(item_ref), int(index), _)):
                parts.add((item_ref, index))
    return parts


def drop_uploads(state: MachineState, readable: _Parts) -> None:
    """Drops the uploads whose next part may be in the gap, so that the calls which complete them are refused.

    A large item or value is uploaded in parts. Nothing else would notice that one is missing, and the item would be
    stored cut short. An upload has no part in the gap if its last part has arrived before, or its next part can be
    read. `readable` has the parts that can, as `parts_in` returns them.
    """
    for obj in [obj for session in state.sessions.values() for obj in session.holdings.values()]:
        if isinstance(obj, Container | SimpleQueue):
            uploads = obj.staged if isinstance(obj, Container) else obj.contents.large_items
            for item_ref, large in list(uploads.items()):
                if not (large.is_put or large.has_last_part or (item_ref, len(large.parts)) in readable):
                    uploads.drop(item_ref)
