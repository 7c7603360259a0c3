# SPDX-License-Identifier: Apache-2.0
"""Refuses a session or namespace more objects, waiters, bytes or calls a second, before the log hears of it.

Each replica judges the clients that are connected to it, by the state as it is applied there. So a limit is where
refusals begin; what is on its way at that moment still comes in. What gives back is never refused, nor is a copy of
what may be in the log already: its caller would hear of a refusal, and hold the lock.

An ordinary call costs one subtraction: a connection is given a batch of calls at a time (`Link.unasked`), and comes
here for the next. Near a limit each call comes here.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from dthreading.wire.limits import ITEM_BYTES_MAX
from replicas.objects.base import Replicated
from replicas.replica.shares import Shares

if TYPE_CHECKING:
    from dthreading.wire.messages import Attach, Call
    from replicas.machine.core import Machine
    from replicas.machine.sessions import Session

__all__ = ["Quotas"]

BATCH: Final = 61
"""So many calls a connection may make before it is looked at again. A prime, so that no loop of a program's own length
shows the same call each time."""

_BATCH_BYTES_MAX: Final = BATCH * ITEM_BYTES_MAX

WINDOW_MS: Final = 1000
"""Calls are counted for so long, then anew."""

TOLD_MS: Final = 60_000
"""The replica's log names the same excess once in such a time."""

TOLD_MAX: Final = 20
"""And so many different ones."""


class Quotas:
    """What the clients of one replica have taken of late, and what follows from it."""

    def __init__(self) -> None:
        self.shares = Shares()
        self._window_ms = 0
        self._calls: dict[int | str, int] = {}
        """Of this window, by session and by namespace."""
        self._near: dict[str, None] = {}
        """Namespaces that were seen near a limit in this window: their clients get no batches."""
        self.refused: Counter[str] = Counter()
        """What was refused for each limit since the replica has started."""
        self._told_ms = 0
        self._told: dict[str, None] = {}

    def look(self, machine: Machine, call: Call, now_ms: int) -> tuple[int, str]:
        """How many more calls its connection may make unasked, and what speaks against this one; "": nothing."""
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
            why = self._excess(session, target, stores=call.operation in {"put", "offer", "add_part"})
            if why:
                return 0, why
        for whose in (session.id, target.namespace):
            self._calls[whose] = self._calls.get(whose, 0) + batch
        return batch - 1, ""

    def _is_near(self, session: Session, target: Replicated) -> bool:
        """Whether a batch of calls might take what only some of them may have."""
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
        """Which limit is reached, as the caller hears it. Full queues are no matter to who stores nothing: he may need
        a lock to empty them.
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

    def refuses_object(self, machine: Machine, attach: Attach) -> str:
        """What speaks against one object more; "": nothing, or it is there already."""
        session = machine.sessions.get(attach.session)
        if session is None or attach.handle <= session.handle_top:
            return ""
        usage = machine.registry.usages.get(attach.namespace)
        used = {
            "objects_per_session_max": len(session.handles),
            "objects_per_namespace_max": -1 if usage is None else usage.objects,
        }
        why = self._first_reached(used, session, attach.namespace)
        # An object that exists may be held by this very session, which has to reach it to release it.
        return why if why and machine.registry.find(attach.namespace, attach.name) is None else ""

    def _first_reached(self, used: dict[str, int], session: Session, namespace: str) -> str:
        """`used` has the amounts by the names of their limits in `Shares`."""
        for name, amount in used.items():
            most = getattr(self.shares, name)
            if amount >= most:
                who = f"this process (session {session.id})" if "session" in name else "all its programs together"
                return f"{name} = {most} is reached in namespace {namespace!r} by {who}"
        return ""

    def is_news(self, why: str, now_ms: int) -> bool:
        """Somebody was refused: whether the replica's log should tell of it, as it does once in a while."""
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


def _is_copy(session: Session, call: Call) -> bool:
    """Whether the state has seen it: then it is answered as it was."""
    call_slot = session.call_slots.get(call.call_slot)
    return call_slot is not None and call.number <= call_slot.number
