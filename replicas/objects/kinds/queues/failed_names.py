# SPDX-License-Identifier: Apache-2.0
"""Reserves the name under which a queue with `max_deliveries` keeps its failed items."""

from dthreading.wire import refusal_texts
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.messages import Attach
from replicas.migration.versions import FAILURES_SINCE
from replicas.objects.base import Refused, Replicated, Services

__all__ = ["check_failed_name", "check_name_is_usable", "has_max_deliveries", "is_failed_name"]


def is_failed_name(machine: Services, namespace: str, name: str) -> bool:
    """Whether the failed items of an existing queue go to that name."""
    if not name.endswith(FAILED_SUFFIX):
        return False
    origin = machine.find(namespace, name.removesuffix(FAILED_SUFFIX))
    return origin is not None and has_max_deliveries(origin.kind, origin.arguments)


def check_failed_name(machine: Services, wanted: Attach, existing: Replicated | None) -> None:
    """Refuses an `Attach` after which the name of a queue's failed items would be too long, or taken.

    `existing` is the object that has the wanted name, or None if there is none yet. Only a new conflict is refused, so
    two objects that conflict already remain usable.
    """
    if machine.limits.machine_version < FAILURES_SINCE:
        return
    namespace = wanted.namespace
    if existing is None and is_failed_name(machine, namespace, wanted.name):
        _check_kind(namespace, wanted.name, wanted.kind)
    if not has_max_deliveries(wanted.kind, wanted.arguments):
        return
    name = wanted.name + FAILED_SUFFIX
    _check_length(machine, name, "a queue with max_deliveries")
    other = machine.find(namespace, name)
    if other is not None and not is_failed_name(machine, namespace, name):
        _check_kind(namespace, name, other.kind)


def check_name_is_usable(queue: Replicated) -> None:
    """Refuses a `Fail` whose items have nowhere to go. A queue without `max_deliveries` has not reserved the name."""
    name = queue.name + FAILED_SUFFIX
    _check_length(queue.machine, name, "a queue whose items fail")
    other = queue.machine.find(queue.namespace, name)
    if other is not None and other.kind != "Queue":
        raise Refused("value", f"failed items go to a Queue named {name!r}, but that is a {other.kind}: rename one")


def _check_length(machine: Services, name: str, whose: str) -> None:
    limit = machine.limits.name_bytes_max
    if len(name.encode()) > limit:
        what = f"the name of {whose}, with {FAILED_SUFFIX!r} added,"
        raise Refused("limit", f"{what} has more than {limit} bytes (name_bytes_max)")


def has_max_deliveries(kind: str, arguments: tuple[object, ...]) -> bool:
    """Whether these are of a queue whose items can fail. The arguments need not be valid."""
    match arguments:
        case (_, _, max_deliveries, *_) if kind.endswith("Queue"):
            return bool(max_deliveries)
    return False


def _check_kind(namespace: str, name: str, kind: str) -> None:
    """Raises Refused unless an object of this kind can hold failed items, which only a plain `Queue` can."""
    if kind != "Queue":
        subject = f"{name!r} in namespace {namespace!r}"
        what = f"{subject} {refusal_texts.FAILED_ITEMS_NAME} this {kind} and the failed items"
        raise Refused("mismatch", f"{what} of {name.removesuffix(FAILED_SUFFIX)!r}, which has max_deliveries")
