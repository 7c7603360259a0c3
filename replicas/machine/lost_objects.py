# SPDX-License-Identifier: Apache-2.0
"""Follows the objects that a snapshot has lost through the log after it, to tell the operator what else is affected.

Data passes between objects in two ways. One call may use several, as a transaction does, and a queue exchanges items
with the queue of its failed items. Nobody can say what either has done if it depended on a lost object. So all objects
that are *linked* to a lost one in these ways count as affected, directly or through others, and in whichever order.

A lost object may also have made a process join its run (see `lifetimes.py`). The replay then ignores the entry that
ends this run, so the run's other objects may keep data that the group has dropped.

A new operation with several objects must be known to `handles_of`, and also to `_used_by_waiter` if it can wait.
Otherwise the report leaves out what it has affected. Nothing here changes the state.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from dthreading.wire.codec import unpack_state
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.kinds.several_queues import GET_FIRST
from dthreading.wire.kinds.transactions import TRANSACT, unpack_numbers
from dthreading.wire.messages import Attach, Call
from replicas.machine.faults import Fault, ObjectIdentity, ignoring_bugs
from replicas.machine.log_commands import Finish, Reset
from replicas.machine.sessions import Session, handles_of
from replicas.machine.snapshot_records import ObjectRecord, RecordType, split_records
from replicas.machine.state import MachineState
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.kinds.queues.failed_names import has_max_deliveries
from replicas.objects.kinds.queues.getters import WantedOfSeveral
from replicas.objects.kinds.queues.queue import Queue
from replicas.objects.registry import GONE

__all__ = ["Affected", "LostObjects"]

_QUEUE_KINDS: Final = tuple(kind for kind, cls in KINDS.items() if issubclass(cls, Queue))
"""The kinds that can have failed items."""

type _Used = ObjectIdentity | None
"""An object that a call has used. None is one that is gone: it may be a lost one, and its handle does not tell."""


class Affected(NamedTuple):
    """The objects that are linked to a lost one, by their links."""

    by_calls: list[ObjectIdentity]
    by_failed_items: list[ObjectIdentity]
    """Some of these may never have existed: see `LostObjects.has_seen`."""


class LostObjects:
    """The objects among `faults`, which `state` was loaded without.

    `lenient_replay.py` makes one for each replay, and applies the entries to `state` between the calls of its methods.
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
        """To be called before the first entry, since the state lacks the waiters and options of lost objects."""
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
                        if obj.kind in _QUEUE_KINDS:
                            self._can_fail[obj.namespace, obj.name] = has_max_deliveries(obj.kind, obj.arguments)

    def note_attach(self, attach: Attach) -> None:
        """To be called before an attachment is applied, which may make a queue or change its options."""
        if self._names and attach.kind in _QUEUE_KINDS:
            name = self._name_in(attach)
            self._can_fail[name] = self._can_fail.get(name) or has_max_deliveries(attach.kind, attach.arguments)

    def note_ending(self, ending: Finish | Reset) -> None:
        """To be called before the end of an owner is applied. Its epoch is the slot at which it was last joined."""
        owner = self._state.registry.owners.get(ending.owner)
        if self._names and owner is not None and owner.epoch < ending.epoch:
            self.outlasting.update(dict.fromkeys(map(ObjectIdentity.of, owner.objects.values())))

    def note_call(self, call: Call) -> None:
        """To be called before a call is applied."""
        session = self._state.sessions.get(call.session)
        if self._names and session is not None:
            self._link(_attached(session, handles_of(call)))

    def affected(self) -> Affected:
        """Follows the links from the lost objects, breadth first. To be called after the last entry.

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
            return _attached(session, unpack_numbers(handles))
        if operation == GET_FIRST:
            queues = map(self._state.registry.numbers.get, WantedOfSeveral(*payload).queues)
            return [None if queue is None else ObjectIdentity.of(queue) for queue in queues]
        return []

    def _linked_by_failed_items(self, queue: _Used) -> Iterator[ObjectIdentity]:
        """Yields the queue from which `queue` gets failed items, and the one to which it may send its own.

        Only names tell that: the failed items of a queue are in the queue whose name adds `FAILED_SUFFIX` to its own.
        """
        if queue is None or queue.kind not in _QUEUE_KINDS:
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
        candidates = (ObjectIdentity(namespace, name, kind) for kind in _QUEUE_KINDS)
        known = (queue for queue in candidates if queue in self._names or queue in self._links)
        return next(known, ObjectIdentity(namespace, name, Queue.kind))


def _attached(session: Session, handles: Iterable[int]) -> list[_Used]:
    """The objects of these handles, and one None if any is gone. Unknown and refused handles are left out."""
    targets = [session.handles.get(handle) for handle in handles]
    used: list[_Used] = [ObjectIdentity.of(obj) for obj in targets if isinstance(obj, Replicated)]
    if any(target is GONE for target in targets):
        used.append(None)
    return used
