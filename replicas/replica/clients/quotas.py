# SPDX-License-Identifier: Apache-2.0
"""Enforces quotas on a session's and a namespace's objects, waiters, bytes and calls a second, before the log.

Each replica checks its own clients against its applied state. So a limit is where refusals begin, and commands in
flight at that moment still pass. A call that gives something back is never refused, nor is a duplicate of one that may
be in the log: its caller would get a refusal and yet hold the lock.

An ordinary call costs one subtraction: a connection is granted a batch of calls (`ClientLink.unchecked_calls`), and is
checked again when that is used up. Near a limit every call is checked.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from dthreading.wire.handles import TEMPORARY, flags_of
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime
from replicas.machine.log_commands import Reset
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.kinds.containers.container import Container
from replicas.replica.clients.quota_limits import QuotaLimits

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.wire.messages import Attach, Call
    from replicas.machine.core import Machine
    from replicas.machine.sessions import Session

__all__ = ["Quotas"]

BATCH: Final = 61
"""How many calls of a connection share one check. A prime, so that checks fall on different calls of a program's loop.
"""

_BATCH_BYTES_MAX: Final = BATCH * ITEM_BYTES_MAX

WINDOW_MS: Final = 1000
"""The window in which calls are counted."""

# The fields of `QuotaLimits` under which ending an unused object makes room.
_NAMESPACE_BYTES: Final = "queued_bytes_per_namespace_max"
_NAMESPACE_OBJECTS: Final = "objects_per_namespace_max"

_SESSION_BYTES: Final = "queued_bytes_per_session_max"
_SESSION_LIMITS: Final = frozenset(
    {_SESSION_BYTES, "objects_per_session_max", "waiters_per_session_max", "calls_per_second_and_session_max"}
)
"""The fields of `QuotaLimits` that limit one session. The others limit a namespace."""


class _Excess(NamedTuple):
    """A limit that is reached."""

    limit: str
    """The name of its field in `QuotaLimits`."""
    reason: str
    """The message for the client. It begins with "<limit> = ", by which `RefusalLog` counts it."""


class Quotas:
    """The recent usage of one replica's clients. `submit` puts a command into the log."""

    def __init__(self, submit: Callable[[Reset], None]) -> None:
        self._submit = submit
        self._all_in_use: dict[str, int] = {}
        """By namespace, when a search last found no unused objects in it."""
        self.limits = QuotaLimits()
        self._window_began_ms = 0
        self._session_calls: dict[int, int] = {}
        """The calls in the present window, by session id."""
        self._namespace_calls: dict[str, int] = {}
        """The calls in the present window, by namespace."""
        self._near_limit: set[str] = set()
        """Namespaces that were seen near a limit in this window: their clients get no batches."""
        self.refused: Counter[str] = Counter()
        """How many calls were refused since the replica started, by the name of the limit."""

    def check(self, machine: Machine, call: Call, now_ms: int) -> tuple[int, str]:
        """Checks a call against the quotas, and counts it together with the rest of its batch.

        Returns how many further calls of its connection may pass unchecked, and the reason for refusing this one, which
        is empty if the call is allowed.
        """
        session = machine.sessions.get(call.session)
        if session is None:
            return 0, ""  # the state machine will refuse the call
        target = session.handles.get(call.handle)
        if not isinstance(target, Replicated):
            return 0, ""  # the handle is invalid, or its `Attach` is not applied yet
        if now_ms - self._window_began_ms >= WINDOW_MS:
            self._window_began_ms = now_ms
            self._session_calls.clear()
            self._namespace_calls.clear()
            self._near_limit.clear()
        namespace = target.namespace
        if self._is_namespace_near(target):
            self._near_limit.add(namespace)
        is_near = self._is_session_near(session, target)
        if is_near and _takes(target, call) and not _is_copy(session, call):
            excess = self._excess(session, target, stores=target.operations[call.operation].stores)
            if excess is not None and not self._try_to_make_room(machine, namespace, excess.limit, now_ms):
                return 0, _with_advice(excess, is_temporary=target.is_temporary)
        batch = 1 if is_near else BATCH
        self._session_calls[session.id] = self._session_calls.get(session.id, 0) + batch
        self._namespace_calls[namespace] = self._namespace_calls.get(namespace, 0) + batch
        return batch - 1, ""

    def _is_namespace_near(self, target: Replicated) -> bool:
        """Whether a whole batch of calls might exceed a limit of the target's namespace."""
        limits = self.limits
        return (
            target.usage.waiters > limits.waiters_per_namespace_max // 2 - BATCH
            or target.usage.bytes > limits.queued_bytes_per_namespace_max - _BATCH_BYTES_MAX
            or self._namespace_calls.get(target.namespace, 0) > limits.calls_per_second_and_namespace_max - BATCH
        )

    def _is_session_near(self, session: Session, target: Replicated) -> bool:
        """Whether a whole batch of calls might exceed a limit of the session, or of any namespace that it uses."""
        limits = self.limits
        return (
            len(session.waits) > limits.waiters_per_session_max // 2 - BATCH
            or target.usage.putters.get(session.id, 0) > limits.queued_bytes_per_session_max - _BATCH_BYTES_MAX
            or self._session_calls.get(session.id, 0) > limits.calls_per_second_and_session_max - BATCH
            or not session.namespaces.keys().isdisjoint(self._near_limit)  # a view iterates over the smaller one
        )

    def _excess(self, session: Session, target: Replicated, *, stores: bool) -> _Excess | None:
        """Returns the first limit on calls that is reached, if any.

        The limits on bytes apply only to a call that `stores`, since a consumer may need a lock to empty the queues.
        """
        usage = target.usage
        used = {"waiters_per_session_max": len(session.waits), "waiters_per_namespace_max": usage.waiters}
        if stores:
            used[_SESSION_BYTES] = usage.putters.get(session.id, 0)
            used[_NAMESPACE_BYTES] = usage.bytes
        used["calls_per_second_and_session_max"] = self._session_calls.get(session.id, 0)
        used["calls_per_second_and_namespace_max"] = self._namespace_calls.get(target.namespace, 0)
        return self._first_reached(used, session, target.namespace)

    def check_attach(self, machine: Machine, attach: Attach, now_ms: int) -> str:
        """Returns the reason for refusing an `Attach`, or "" if it is allowed. An existing object is always allowed."""
        session = machine.sessions.get(attach.session)
        if session is None or attach.handle <= session.handle_top:
            return ""  # the session has ended, or this is a copy of an applied `Attach`
        usage = machine.registry.usages.get(attach.namespace)
        used = {"objects_per_session_max": len(session.handles)}
        if usage is not None:
            used[_NAMESPACE_OBJECTS] = usage.objects
            if _has_content(attach):
                used[_NAMESPACE_BYTES] = usage.bytes
        excess = self._first_reached(used, session, attach.namespace)
        if excess is None:
            return ""
        if machine.registry.find(attach.namespace, attach.name) is not None:
            return ""  # it may be held by this very session, which has to reach it to release it
        if self._try_to_make_room(machine, attach.namespace, excess.limit, now_ms):
            return ""
        return _with_advice(excess, is_temporary=bool(flags_of(attach.handle) & TEMPORARY))

    def _try_to_make_room(self, machine: Machine, namespace: str, limit: str, now_ms: int) -> bool:
        """Proposes to end unused objects that count against a namespace's limit. Returns whether there are any."""
        if limit not in {_NAMESPACE_BYTES, _NAMESPACE_OBJECTS}:
            return False
        failed_ms = self._all_in_use.get(namespace)
        if failed_ms is not None and now_ms - failed_ms < WINDOW_MS:
            return False  # the search is slow, and has just failed
        key = _finished_owner(machine, namespace, needs_bytes=limit == _NAMESPACE_BYTES)
        if key is None:
            self._all_in_use[namespace] = now_ms
            return False
        self._submit(Reset(key, machine.registry.owners.idle[key], *machine.ballot_in_force))
        return True

    def _first_reached(self, used: dict[str, int], session: Session, namespace: str) -> _Excess | None:
        """Returns the first limit that is reached. `used` has the amounts, by their fields in `QuotaLimits`."""
        for name, amount in used.items():
            most = getattr(self.limits, name)
            if amount >= most:
                who = "all its programs together"
                if name in _SESSION_LIMITS:
                    who = f"this process (session {session.id})"
                return _Excess(name, f"{name} = {most} is reached in namespace {namespace!r} by {who}")
        return None


def _finished_owner(machine: Machine, namespace: str, *, needs_bytes: bool) -> str | None:
    """Returns the key of the owner that finished first, among those whose end would make room in the namespace.

    An *owner* is a run or a process. Its objects are kept for a while after it has finished.
    """
    owners = machine.registry.owners
    for key in owners.finished:
        for obj in owners[key].objects.values():
            would_end = obj.run == key or (obj.lifetime == Lifetime.PRIVATE and not obj.attached)
            would_help = obj.namespace == namespace and (obj.stored or not needs_bytes)
            if would_end and would_help:
                return key
    return None


def _with_advice(excess: _Excess, *, is_temporary: bool) -> str:
    """Returns the reason for a refusal, with advice if unused temporary objects may be the cause."""
    limits_data = excess.limit in {_SESSION_BYTES, _NAMESPACE_BYTES, _NAMESPACE_OBJECTS}
    if not is_temporary or not limits_data:
        return excess.reason
    return (
        f"{excess.reason}. A temporary object keeps its data while a process that has used it runs: end it with"
        " dthreading.delete(name)"
    )


def _takes(target: Replicated, call: Call) -> bool:
    """Whether the call may wait or store something. Only such calls can be refused."""
    operation = target.operations.get(call.operation)
    return operation is not None and operation.takes


def _has_content(attach: Attach) -> bool:
    """Whether the `Attach` carries the initial content of a container."""
    return bool(attach.arguments) and issubclass(KINDS.get(attach.kind, Replicated), Container)


def _is_copy(session: Session, call: Call) -> bool:
    """Whether the call was applied already: then it gets the same answer again."""
    call_slot = session.call_slots.get(call.call_slot)
    return call_slot is not None and call.number <= call_slot.number
