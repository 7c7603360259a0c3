# SPDX-License-Identifier: Apache-2.0
"""Recognises the entries at which an older machine version goes wrong.

Such a version must keep the replies and snapshots of its release, so the defect stays. After such an entry a log is
still applied, and each of its snapshots must still be restored, but the other properties are no longer checked.
"""

from dthreading.wire import messages
from dthreading.wire.kinds.queue_items import is_item_ref
from dthreading.wire.kinds.queue_rules import QueueOptions
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.migration.versions import BLAME_SINCE, CLEAN_DROPS_SINCE, LARGE_ITEMS_SINCE, STRICT_DELIVERIES_SINCE
from replicas.objects.queues.deliveries import call_slot_of
from replicas.objects.queues.queue import Queue
from replicas.objects.registry import GONE
from replicas.objects.user_object import UserObject
from tests.replicas.machine.random_logs.logs import PlantedBug


def meets_defect(machine: Machine, command: object) -> bool:
    """Whether applying the command next may go wrong."""
    version = machine.limits.machine_version
    match command:
        case log_commands.Define() if version < CLEAN_DROPS_SINCE:
            targets = (obj for session in machine.sessions.values() for obj in session.handles.values())
            return any(isinstance(obj, UserObject) and obj.fault is GONE for obj in targets)
        case messages.Call(arguments=arguments) if version < LARGE_ITEMS_SINCE:  # the item is not yet a reference
            return any(type(argument) is bytes and is_item_ref(argument) for argument in arguments)
        case messages.Call(operation="arrived", arguments=(bytes(item_ref),)) if version < STRICT_DELIVERIES_SINCE:
            return _has_arrived_in_block(machine, command.session, item_ref)
        case messages.Call(operation="put_back", arguments=(_, tuple(items), _)) if version < STRICT_DELIVERIES_SINCE:
            return any(type(item) is bytes and is_item_ref(item) and items.count(item) > 1 for item in items)
    return False


def _has_arrived_in_block(machine: Machine, session: int, item_ref: bytes) -> bool:
    call_slot = call_slot_of(item_ref)
    deliveries = (queue.contents.deliveries for queue in _queues(machine))
    return any(
        each.is_in_block(session, call_slot) and not each.unacknowledged(session, call_slot) for each in deliveries
    )


def _queues(machine: Machine) -> list[Queue]:
    return [obj for obj in machine.registry.numbers.values() if isinstance(obj, Queue)]


def options_in_use(machine: Machine) -> dict[Queue, QueueOptions]:
    """The options of each queue that has deliveries or failed items, if this version may go wrong when they change."""
    if machine.limits.machine_version >= STRICT_DELIVERIES_SINCE:
        return {}
    return {queue: queue.contents.options for queue in _queues(machine) if _has_items_elsewhere(queue)}


def _has_items_elsewhere(queue: Queue) -> bool:
    if queue.getters and queue.putters:
        return True  # a larger maxsize makes a delivery, before the other options change
    return bool(queue.contents.deliveries.takers) or queue.failed.find() is not None


def _has_changed_too_early(queue: Queue, former: QueueOptions) -> bool:
    """The bytes of deliveries are then miscounted, or a private queue of failed items is never dropped."""
    options = queue.contents.options
    if options.redeliver != former.redeliver:
        return True
    has_lost_limit = bool(former.max_deliveries) and not options.max_deliveries
    return has_lost_limit and _has_private_failed_items(queue)


def _has_private_failed_items(queue: Queue) -> bool:
    """The queue of failed items keeps the lifetime that its queue had when the first item failed."""
    if queue.lifetime == messages.Lifetime.PRIVATE:
        return True
    failed = queue.failed.find()
    return failed is not None and failed.contents.owner.lifetime == messages.Lifetime.PRIVATE


def _is_mistaken_for_failed_items(queue: Queue) -> bool:
    """Its name keeps it while the other queue exists, but its kind keeps it from being dropped together with that."""
    return queue.kind != "Queue" and queue.lifetime == messages.Lifetime.PRIVATE and queue.is_needed()


def has_met_defect(machine: Machine, effects: Effects, former_options: dict[Queue, QueueOptions]) -> bool:
    """Whether the last entry has gone wrong. `former_options` is the result of `options_in_use` before it."""
    version = machine.limits.machine_version
    if any(_has_changed_too_early(queue, former) for queue, former in former_options.items()):
        return True
    if version < BLAME_SINCE and any(isinstance(fault, PlantedBug) for fault in effects.faults):
        return True
    if version >= CLEAN_DROPS_SINCE:
        return False
    if any("whoever attaches joins the run" in str(fault) for fault in effects.faults):
        return True
    if any(map(_is_mistaken_for_failed_items, _queues(machine))):
        return True
    waiters = [waiter for session in machine.sessions.values() for waiter in session.waits.values()]
    twins = [twin for waiter in waiters for twin in waiter.twins or [waiter]]
    return any(twin.owner.fault is GONE or (twin.queue and twin.queue.owner.fault is GONE) for twin in twins)
