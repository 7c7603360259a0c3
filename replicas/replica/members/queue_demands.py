# SPDX-License-Identifier: Apache-2.0
"""Detects when a message needs a newer machine version because of the present state of its queue."""

from __future__ import annotations

from dthreading.wire.handles import TEMPORARY, flags_of
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.messages import Attach, Call
from replicas.machine.core import Machine
from replicas.objects.kinds.queues.queue import Queue
from replicas.objects.registry import has_permanent_backlog

__all__ = ["needs_retry_options", "would_lose_backlog"]


def would_lose_backlog(message: Attach | Call, machine: Machine) -> bool:
    """Whether an older version would make a permanent queue's items temporary."""
    if not isinstance(message, Attach) or not flags_of(message.handle) & TEMPORARY:
        return False
    return has_permanent_backlog(machine.registry.find(message.namespace, message.name))


def needs_retry_options(message: Attach | Call, machine: Machine) -> bool:
    """Whether an older version would refuse a queue's new retry options, or run a `retry_failed` without any.

    A `Call` must be a `retry_failed`: `VersionUpgrade.note_demand` filters the other operations out.
    """
    if isinstance(message, Attach):
        obj = machine.registry.find(message.namespace, message.name)
        return isinstance(obj, Queue) and obj.is_rolling_edit(message)
    session = machine.sessions.get(message.session)
    if session is not None:
        queue = session.handles.get(message.handle)
        if isinstance(queue, Queue):
            return bool(queue.forgotten_options())
    # Its `Attach` is not applied yet, so the call may be for any queue that has failed items.
    return _has_any_queue_lost_options(machine)


def _has_any_queue_lost_options(machine: Machine) -> bool:
    """Whether any queue with failed items was dropped while empty, or was made anew without its retry options."""
    for (namespace, name), failed in machine.registry.objects.items():
        if isinstance(failed, Queue) and failed.contents.origin:  # only a queue of failed items has an origin
            origin = machine.registry.find(namespace, name.removesuffix(FAILED_SUFFIX))
            if not isinstance(origin, Queue) or origin.forgotten_options():
                return True
    return False
