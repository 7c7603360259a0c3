# SPDX-License-Identifier: Apache-2.0
"""Deletes objects, whatever their state.

A client deletes an object by a call in its session (`on_call`), so that a repeated request cannot delete a new object
of the same name. The query "delete" has no session, and logs the entry `Delete` instead (`on_delete`).
"""

from contextlib import nullcontext

from dthreading.wire.kinds.primitives import Deletion, DeletionOutcome
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.messages import Lifetime
from replicas.machine.log_commands import Delete, Forced
from replicas.machine.state import DeleteResult, MachineState
from replicas.objects.base import Guard, Replicated
from replicas.objects.queues.queue import Queue


def on_call(state: MachineState, deletion: Deletion) -> DeletionOutcome:
    """Deletes an object and its failed items in one step, so that no item can move between them meanwhile."""
    namespace, name = deletion.namespace, deletion.name
    origin = state.registry.find(namespace, name)
    objects = [] if origin is None else [origin]
    with nullcontext() if origin is None else Guard(origin):
        if failed := failed_queue(state, namespace, name):
            objects.append(failed)
    if not objects:
        return DeletionOutcome.ABSENT
    if deletion.only_unused and any(map(_is_in_use, objects)):
        return DeletionOutcome.IN_USE
    state.effects.is_plain = False
    for obj in objects:
        _drop(state, obj)
    if deletion.forced_by:
        state.effects.forced = Forced(session=0, namespace=namespace, name=name, fence=0, by=deletion.forced_by)
    return DeletionOutcome.DELETED


def _is_in_use(obj: Replicated) -> bool:
    """Returns whether the object has attachments or holders."""
    with Guard(obj):
        return bool(obj.attached) or (not obj.is_untrusted and any(obj.shown_holders()))
    return True  # a bug hides its holders


def on_delete(state: MachineState, command: Delete) -> None:
    """Deletes whichever object has that name now."""
    obj = state.registry.find(command.namespace, command.name)
    state.effects.deleted = [DeleteResult(command.namespace, command.name, existed=obj is not None)]
    if obj is not None:
        _drop(state, obj)


def _drop(state: MachineState, obj: Replicated) -> None:
    """Drops an object whatever its state, and refuses its waiters."""
    state.evict(obj)
    # With a reason, the loss is reported to the absent processes for which the object was kept.
    reason = "" if obj.lifetime == Lifetime.NAMED else "it was deleted"
    state.registry.drop(obj, reason)


def failed_queue(state: MachineState, namespace: str, name: str) -> Queue | None:
    """Returns the queue with the failed items of the object of that name, if there is one."""
    failed = state.registry.find(namespace, name + FAILED_SUFFIX)
    if isinstance(failed, Queue) and _has_failed_items_of(failed, state.registry.find(namespace, name)):
        return failed
    return None


def _has_failed_items_of(failed: Queue, origin: Replicated | None) -> bool:
    """Whether `failed` holds the failed items of `origin`, and is not merely named like such a queue.

    `origin` is None if the original queue no longer exists.
    """
    if origin is None:
        return bool(failed.contents.origin)
    if not isinstance(origin, Queue):
        return False
    if origin.contents.options.max_deliveries:
        return True
    # The queue may have limited its deliveries earlier. Its own lookup ignores a broken queue, or one of another kind.
    found = origin.failed.find()
    return found is not None and bool(found.contents.origin)
