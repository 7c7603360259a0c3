# SPDX-License-Identifier: Apache-2.0
"""What must hold of every state, and of the state that is left at the end. Broken objects are excused."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import chain

from dthreading.wire.kinds.queue_items import is_item_ref
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.messages import Lifetime
from replicas.machine.core import Machine
from replicas.objects.base import Replicated
from replicas.objects.containers.container import Container
from replicas.objects.locks import Condition, Ownable, ReadWriteLock
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.objects.semaphore import Semaphore
from tests.replicas.machine.random_logs import label_invariants


def violations(machine: Machine, left_taken: Counter[int]) -> Iterator[str]:
    """Yields the invariants that do not hold. `left_taken` counts, by object, the permits that exits have left."""
    numbers = machine.registry.numbers
    users: Counter[int] = Counter()
    listed_by: defaultdict[int, set[int]] = defaultdict(set)
    for session in machine.sessions.values():
        users.update(obj.number for obj in session.handles.values() if isinstance(obj, Replicated))
        for number in session.holdings:
            listed_by[number].add(session.id)
        for waiter in session.waits.values():
            if waiter.queue is None or waiter.owner.fault or waiter.queue.owner.fault:
                yield "a call waits at an object that is broken or gone"
            elif isinstance(waiter.owner, Condition):
                _, _, lock_number = waiter.payload
                users.update((waiter.owner.number, lock_number))
    if listed_by.keys() - numbers.keys():
        yield "a session holds an object that is gone"
    for obj in numbers.values():
        if obj.attached != users[obj.number]:
            yield "`attached` is not the number of handles and pins"
        if obj.fault is None:
            if set(obj.holders()) != listed_by[obj.number]:
                yield "an object and its holders disagree"
            if any(size < 0 for size in obj.stored.values()):
                yield "an object stores negative bytes"
            if isinstance(obj, Semaphore):
                yield from _violations_of_semaphore(obj, left_taken[obj.number])
            yield from _violations_of(obj, has_alarm=obj.number in machine.clock.alarms.due)


def _violations_of(obj: Replicated, *, has_alarm: bool) -> Iterator[str]:
    match obj:
        case Ownable() if obj.owner is None and obj.waiting:
            yield "a call waits at a free lock"
        case ReadWriteLock() if obj.writing:
            if len({(session, hold.thread) for session, _, hold in obj._all_holds()}) > 1:
                yield "a writer is not alone"
        case SimpleQueue():
            yield from _violations_of_queue(obj, has_alarm=has_alarm)
        case Container() if not has_alarm:
            waits_for_others = any(waiter.twins for waiter in obj.deferred)
            if obj.batches.change or obj.turns.ticks_left or (obj.deferred and not waits_for_others):
                yield "a container has timed work and no alarm"


def _violations_of_semaphore(semaphore: Semaphore, left_taken: int) -> Iterator[str]:
    taken = sum(semaphore.taken.values()) + left_taken
    if not semaphore.is_counter and semaphore.available + taken != semaphore.limit:
        yield "a semaphore's permits do not add up"
    first = next(iter(semaphore.waiting), None)
    if first is not None and not semaphore.kept and first.operation.name != "keep":
        wanted, *_ = first.payload or (1,)
        shortfall = semaphore.limit - semaphore.limit_of(first.session) if semaphore.has_own_limits else 0
        if semaphore.available - shortfall >= wanted:
            yield "a call waits for permits that are free"


def _violations_of_queue(queue: SimpleQueue, *, has_alarm: bool) -> Iterator[str]:
    contents = queue.contents
    entries = chain(contents.queued(contents.size + contents.held), *contents.deliveries.retained())
    if any(is_item_ref(entry.item) and entry.item not in contents.large_items for entry in entries):
        yield "a large item has lost its parts"
    if contents.size and queue.getters:
        yield "a getter waits beside an item"
    if queue.putters and not contents.is_full(next(iter(queue.putters)).session):
        yield "a putter waits beside free room"
    if contents.joiners and not contents.unfinished:
        yield "a joiner waits for no task"
    if any(queue.getters.is_drained(getter.session) and not getter.twins for getter in queue.getters):
        yield "a getter waits at a drained queue"
    if (contents.delayed.size or contents.backoffs.size) and not has_alarm:
        yield "delayed items have no alarm"
    if contents.labels is not None:
        yield from label_invariants.violations(contents, contents.labels)


def _is_failed_queue_of_existing_queue(machine: Machine, obj: Replicated) -> bool:
    """Failed items may last as long as their queue, even if a later program has removed its `max_deliveries`."""
    if not obj.name.endswith(FAILED_SUFFIX):
        return False
    return isinstance(machine.find(obj.namespace, obj.name.removesuffix(FAILED_SUFFIX)), SimpleQueue)


def leftovers(machine: Machine) -> Iterator[str]:
    """Yields what should have gone, when all sessions and runs have ended and all alarms have had their time."""
    if machine.clock.alarms.due:
        yield "an alarm never ends"
    for obj in machine.registry.objects.values():
        if obj.lifetime != Lifetime.NAMED and not _is_failed_queue_of_existing_queue(machine, obj):
            yield "an object without a name"
        elif obj.fault is None and obj.is_initial():
            yield "an object in its initial state"
        elif obj.fault is None and isinstance(obj, SimpleQueue):
            contents = obj.contents
            if len(contents.large_items) > contents.occupied:
                yield "parts of a large item that is in no queue"
            if not contents.occupied and (contents.history.returns or contents.history.failures):
                yield "records of items that are gone"
            if not contents.occupied and contents.labels is not None and not contents.labels.is_empty:
                yield "labels of items that are gone"


def leftovers_without_objects(machine: Machine) -> Iterator[str]:
    """Yields the names of the registry's fields that are not empty, when the last object has been deleted too."""
    registry = machine.registry
    yield from (name for name in ("owners", "usages", "broken", "_putters") if getattr(registry, name))
    if registry.total.bytes:
        yield "total"
