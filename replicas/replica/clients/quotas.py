# SPDX-License-Identifier: Apache-2.0
"""Enforces quotas on a session's and a namespace's objects, waiters, bytes and calls a second, before the log.

Each replica checks its own clients against its applied state. So a limit is where refusals begin, and commands in
flight at that moment still pass. A call that gives something back is never refused, nor is a duplicate of one that may
be in the log: its caller would get a refusal and yet hold the lock.

An ordinary call costs one subtraction: a connection is granted a batch of calls (`Link.unasked`), and is checked again
when that is used up. Near a limit every call is checked.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime
from replicas.machine.log_commands import Reset
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.kinds.container import Container
from replicas.replica.clients.quota_limits import QuotaLimits

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.wire.messages import Attach, Call
    from replicas.machine.core import Machine
    from replicas.machine.sessions import Session

__all__ = ["Quotas"]

BATCH: Final = 61
"""The calls between two checks of a connection. A prime, so that a program's loop does not always show the same call.
"""

_BATCH_BYTES_MAX: Final = BATCH * ITEM_BYTES_MAX

STORING: Final = frozenset(
    {
        "put",
        "put_many",
        "put_back",
        "offer",
        "put_later",
        "put_many_later",
        "offer_later",
        "add_part",
        "store",
        "update",
        "splice",
        "stage",
        "store_for",
        "increment",
        "revise",
    }
)
"""The operations that add bytes to a queue or a container."""

WINDOW_MS: Final = 1000
"""The window in which calls are counted."""

TOLD_MS: Final = 60_000
"""The same refusal is logged once in this time."""

TOLD_MAX: Final = 20
"""The most different refusals logged in that time."""


class Quotas:
    """The recent usage of one replica's clients. `submit` puts a command into the log."""

    def __init__(self, submit: Callable[[Reset], None]) -> None:
        self._submit = submit
        self._all_in_use: dict[str, int] = {}
        """By namespace, when it was last searched in vain for objects that nobody uses."""
        self.shares = QuotaLimits()
        self._window_ms = 0
        self._calls: dict[int | str, int] = {}
        """Of this window, by session and by namespace."""
        self._near: dict[str, None] = {}
        """Namespaces that were seen near a limit in this window: their clients get no batches."""
        self.refused: Counter[str] = Counter()
        """What was refused for each limit since the replica has started."""
        self._told_ms = 0
        self._told: dict[str, None] = {}

    def check(self, machine: Machine, call: Call, now_ms: int) -> tuple[int, str]:
        """Returns how many further calls of its connection pass unchecked, and why this one is refused ("" if it is
        not).
        """
        session = machine.sessions.get(call.session)
        target = session.handles.get(call.handle) if session is not None else None
        if session is None or not isinstance(target, Replicated):
            return 0, ""  # apply refuses it, or has not seen its attachment
        if now_ms - self._window_ms >= WINDOW_MS:
            self._window_ms = now_ms
            self._calls.clear()
            self._near.clear()
        batch = 1 if self._is_near(session, target) else BATCH
        if batch == 1 and _takes(target, call) and not _is_copy(session, call):
            why = self._excess(session, target, stores=call.operation in STORING)
            if why and not self._makes_room(machine, target.namespace, why, now_ms):
                return 0, why
        for whose in (session.id, target.namespace):
            self._calls[whose] = self._calls.get(whose, 0) + batch
        return batch - 1, ""

    def _is_near(self, session: Session, target: Replicated) -> bool:
        """Whether a whole batch of calls might exceed a limit."""
        shares, usage, namespace = self.shares, target.usage, target.namespace
        if (
            usage.waiters > shares.waiters_per_namespace_max // 2 - BATCH
            or usage.bytes > shares.queued_bytes_per_namespace_max - _BATCH_BYTES_MAX
            or self._calls.get(namespace, 0) > shares.calls_per_second_and_namespace_max - BATCH
        ):
            self._near[namespace] = None
        return (
            len(session.waits) > shares.waiters_per_session_max // 2 - BATCH
            or usage.putters.get(session.id, 0) > shares.queued_bytes_per_session_max - _BATCH_BYTES_MAX
            or self._calls.get(session.id, 0) > shares.calls_per_second_and_session_max - BATCH
            or not self._near.keys().isdisjoint(session.namespaces.keys())
        )

    def _excess(self, session: Session, target: Replicated, *, stores: bool) -> str:
        """The refusal for the first limit that is reached, or "". Full queues refuse only calls that store: a consumer
        may need a lock to empty them.
        """
        calls, usage, namespace = self._calls, target.usage, target.namespace
        used = {
            "waiters_per_session_max": len(session.waits),
            "waiters_per_namespace_max": usage.waiters,
            "queued_bytes_per_session_max": usage.putters.get(session.id, 0) if stores else -1,
            "queued_bytes_per_namespace_max": usage.bytes if stores else -1,
            "calls_per_second_and_session_max": calls.get(session.id, 0),
            "calls_per_second_and_namespace_max": calls.get(namespace, 0),
        }
        return self._first_reached(used, session, namespace)

    def refuses_object(self, machine: Machine, attach: Attach, now_ms: int) -> str:
        """Why one more object is refused; "" if it is not, or exists already."""
        session = machine.sessions.get(attach.session)
        if session is None or attach.handle <= session.handle_top:
            return ""
        usage = machine.registry.usages.get(attach.namespace)
        used = {
            "objects_per_session_max": len(session.handles),
            "objects_per_namespace_max": -1 if usage is None else usage.objects,
            "queued_bytes_per_namespace_max": usage.bytes if usage is not None and _has_content(attach) else -1,
        }
        why = self._first_reached(used, session, attach.namespace)
        # An object that exists may be held by this very session, which has to reach it to release it.
        is_refused = why and machine.registry.find(attach.namespace, attach.name) is None
        return why if is_refused and not self._makes_room(machine, attach.namespace, why, now_ms) else ""

    def _makes_room(self, machine: Machine, namespace: str, why: str, now_ms: int) -> bool:
        """If the namespace is full, ends the owner that finished first of those that take room in it. Returns whether
        there was one.
        """
        has_bytes = why.startswith("queued_bytes_per_namespace_max")
        if not (has_bytes or why.startswith("objects_per_namespace_max")):
            return False
        if now_ms - self._all_in_use.get(namespace, -WINDOW_MS) < WINDOW_MS:
            return False
        owners = machine.registry.owners
        for key in owners.finished:
            for obj in owners[key].objects.values():
                would_end = obj.run == key or (obj.lifetime == Lifetime.PRIVATE and not obj.attached)
                if would_end and obj.namespace == namespace and (obj.stored or not has_bytes):
                    self._submit(Reset(key, owners.idle[key], *machine.ballot_in_force))
                    return True
        self._all_in_use[namespace] = now_ms
        return False

    def _first_reached(self, used: dict[str, int], session: Session, namespace: str) -> str:
        """`used` has the amounts by the names of their limits in `QuotaLimits`."""
        for name, amount in used.items():
            most = getattr(self.shares, name)
            if amount >= most:
                who = f"this process (session {session.id})" if "session" in name else "all its programs together"
                return f"{name} = {most} is reached in namespace {namespace!r} by {who}"
        return ""

    def should_log(self, why: str, now_ms: int) -> bool:
        """Counts a refusal. Returns whether to log it."""
        self.refused[why.partition(" = ")[0]] += 1
        if now_ms - self._told_ms >= TOLD_MS:
            self._told_ms = now_ms
            self._told.clear()
        is_new = why not in self._told and len(self._told) < TOLD_MAX
        if is_new:
            self._told[why] = None
        return is_new


def _takes(target: Replicated, call: Call) -> bool:
    operation = target.operations.get(call.operation)
    return operation is not None and operation.takes


def _has_content(attach: Attach) -> bool:
    """Whether it brings the initial content of a container."""
    return bool(attach.arguments) and issubclass(KINDS.get(attach.kind, Replicated), Container)


def _is_copy(session: Session, call: Call) -> bool:
    """Whether the call was applied already: then it gets the same answer again."""
    call_slot = session.call_slots.get(call.call_slot)
    return call_slot is not None and call.number <= call_slot.number
