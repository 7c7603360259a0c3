# SPDX-License-Identifier: Apache-2.0
"""Answers operators' queries about the state: objects with their holders and waiters, sessions, and totals.

Answers are plain values of bounded size. The state has no clock, so they give the `slot` or `fence` at which something
began, and the replica turns that into an age (`replicas/replica/admin/queries.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from heapq import nlargest
from itertools import chain, islice
from typing import Any, Final

from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import NAME_BYTES_MAX, OBJECTS_LISTED_MAX
from dthreading.wire.messages import Lifetime
from replicas.machine.reports.contents import contents
from replicas.machine.state import MachineState
from replicas.objects.base import Replicated, Waiter
from replicas.objects.registry import GONE

__all__ = ["QUERIES", "SHOWN_MAX", "WAITERS_MAX", "holder_of", "waiter_of"]

WAITERS_MAX: Final = 50
"""The most waiters listed for one object; their count is always exact."""

FULLEST_MAX: Final = 10
"""The most queues that are listed ahead of held objects, when not all objects fit."""

SHOWN_MAX: Final = 200
"""The most characters of a label that are shown, which is all that our clients send. Old logs may hold labels as long
as a frame, and a label is repeated wherever its session appears.
"""


def _locks(
    state: MachineState, part: Any = "", most: Any = OBJECTS_LISTED_MAX, namespaces: Any = (), *_: Any
) -> list[dict[str, Any]]:
    """The objects whose name contains `part`, with their holders and waiters. If not all fit, those with the most
    waiters come first, then broken ones, the fullest queues, and held ones.
    `namespaces`: patterns, as in a grant.
    """
    text = str(part)  # once: it may be as long as a frame
    rights, most = Rights(namespaces=tuple(map(str, namespaces))), min(most, OBJECTS_LISTED_MAX)

    def is_wanted(obj: Replicated) -> bool:
        return text in obj.name and obj.fault is not GONE and not rights.forbids_namespace(obj.namespace)

    # Sessions know what they wait for and hold, so idle objects need not be examined.
    sessions, everything = state.sessions.values(), state.registry.objects.values()
    waiting = Counter(waiter.queue.owner for session in sessions for waiter in session.waits.values() if waiter.queue)
    broken = (obj for obj in everything if obj.fault is not None)
    held = (obj for session in sessions for obj in session.holdings.values())
    filled = (obj for obj in everything if obj.stored and is_wanted(obj))
    fullest = nlargest(FULLEST_MAX, filled, key=lambda obj: sum(obj.stored.values()))
    listed: dict[Replicated, None] = {}
    for obj in chain((obj for obj, _ in waiting.most_common()), broken, fullest, held, everything):
        if is_wanted(obj):
            if len(listed) >= most:
                return [_object(state, obj) for obj in listed]
            listed[obj] = None
    return [_object(state, obj) for obj in sorted(listed, key=lambda obj: obj.number)]


def _label(state: MachineState, session: int) -> str:
    return state.sessions.label(session)[:SHOWN_MAX]


def holder_of(state: MachineState, shown: dict[str, Any]) -> dict[str, Any]:
    """Adds the session's label to one of `Replicated.shown_holders`."""
    return shown | {"label": _label(state, shown["session"])}


def waiter_of(state: MachineState, waiter: Waiter) -> dict[str, Any]:
    """Describes a waiter."""
    return {
        "session": waiter.session,
        "label": _label(state, waiter.session),
        "thread": waiter.thread,
        "operation": waiter.owner.title(waiter),
        "slot": waiter.since,
    }


def _object(state: MachineState, obj: Replicated) -> dict[str, Any]:
    return {
        "kind": obj.kind,
        "namespace": obj.namespace,
        "name": obj.name,
        "lifetime": Lifetime(obj.lifetime).name.lower(),
        "attached": obj.attached,
        **({"run": "finished"} if obj.run in state.registry.owners.finished else {}),
        "holders": [holder_of(state, holder) for holder in islice(obj.shown_holders(), WAITERS_MAX)],
        "waiting": sum(map(len, obj.queues)),
        "waiters": [waiter_of(state, waiter) for waiter in islice(obj.all_waiters(), WAITERS_MAX)],
        "fault": None if obj.fault is None else obj.fault.message,
        **obj.summary(),
    }


def _sessions(state: MachineState, wanted: Any = 0, *_: Any) -> list[dict[str, Any]]:
    """All sessions, or the one with id `wanted`."""
    sessions = state.sessions.values() if not wanted else filter(None, [state.sessions.get(wanted)])
    return [
        {
            "session": session.id,
            "slot": session.id,
            "label": session.label[:SHOWN_MAX],
            "namespace": session.namespace[:NAME_BYTES_MAX],
            "ttl_ms": session.ttl_ms,
            "epoch": session.epoch,
            "attached": len(session.handles),
            "holds": [
                f"{holding.kind} {holding.name}{' (kept)' if holding.kept else ''}"
                for holding in islice(session.holdings.values(), WAITERS_MAX)
            ],
            "waits": [
                f"{waiter.owner.kind} {waiter.owner.name}" for waiter in islice(session.waits.values(), WAITERS_MAX)
            ],
        }
        for session in islice(sessions, OBJECTS_LISTED_MAX)
    ]


def _status(state: MachineState, *_: Any) -> dict[str, Any]:
    objects = state.registry.objects
    return {
        "sessions": len(state.sessions),
        "objects": len(objects),
        "waiting": sum(len(session.waits) for session in state.sessions.values()),
        "broken": sum(obj.fault is not None for obj in objects.values()),
        "fence": state.fence,
        "ballot_in_force": list(state.ballot_in_force),
    }


QUERIES: Final[dict[str, Callable[..., Any]]] = {
    "contents": contents, "locks": _locks, "sessions": _sessions, "status": _status,
}  # fmt: skip
