# SPDX-License-Identifier: Apache-2.0
"""The state as people ask for it: who holds what, who waits for whom, who is there. Plain values, and only so many.

It has no clock. Where it says in which `slot` or with which `fence` something came about, the replica, which has one,
puts in its place for how long it has been so (`replicas/replica/queries.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import chain, islice
from typing import Any, Final

from dthreading.wire.limits import NAME_BYTES_MAX, OBJECTS_LISTED_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.rights import Rights
from replicas.machine.state import State
from replicas.objects.base import Replicated
from replicas.objects.registry import GONE
from replicas.objects.wait_queue import Waiter

__all__ = ["QUESTIONS", "SHOWN_MAX", "holder_of", "waiter_of"]

WAITERS_MAX: Final = 50
"""The most waiters that are listed of one object; their number is told in full."""

SHOWN_MAX: Final = 200
"""The most characters of a label that are shown, which ours have at most. Logs of old hold any, as long as a frame,
and one is repeated wherever its session stands."""


def _locks(
    state: State, part: Any = "", most: Any = OBJECTS_LISTED_MAX, namespaces: Any = (), *_: Any
) -> list[dict[str, Any]]:
    """The objects whose name contains `part`, with their holders and waiters. Where not all fit: the longest lines,
    then what is broken or held. `namespaces`: patterns, as a grant has them.
    """
    text = str(part)  # once: it may be as long as a frame
    rights, most = Rights(namespaces=tuple(map(str, namespaces))), min(most, OBJECTS_LISTED_MAX)
    # Sessions know what they wait for and hold, so no idle object is asked.
    sessions, everything = state.sessions.values(), state.registry.objects.values()
    lines = Counter(waiter.queue.owner for session in sessions for waiter in session.waits.values() if waiter.queue)
    broken = (known for known in everything if known.fault is not None)
    held = (known for session in sessions for known in session.holdings.values())
    listed: dict[Replicated, None] = {}
    for known in chain((known for known, _ in lines.most_common()), broken, held, everything):
        if text in known.name and known.fault is not GONE and not rights.forbids_namespace(known.namespace):
            if len(listed) >= most:
                return [_object(state, known) for known in listed]
            listed[known] = None
    return [_object(state, known) for known in sorted(listed, key=lambda known: known.number)]


def _label(state: State, session: int) -> str:
    return state.sessions.label(session)[:SHOWN_MAX]


def holder_of(state: State, shown: dict[str, Any]) -> dict[str, Any]:
    """One of those that an object shows."""
    return shown | {"label": _label(state, shown["session"])}


def waiter_of(state: State, waiter: Waiter) -> dict[str, Any]:
    """One who waits."""
    return {
        "session": waiter.session,
        "label": _label(state, waiter.session),
        "thread": waiter.thread,
        "operation": waiter.owner.title(waiter),
        "slot": waiter.since,
    }


def _object(state: State, known: Replicated) -> dict[str, Any]:
    return {
        "kind": known.kind,
        "namespace": known.namespace,
        "name": known.name,
        "lifetime": Lifetime(known.lifetime).name.lower(),
        "attached": known.attached,
        "holders": [holder_of(state, holder) for holder in islice(known.shown_holders(), WAITERS_MAX)],
        "waiting": sum(map(len, known.queues)),
        "waiters": [waiter_of(state, waiter) for waiter in islice(known.all_waiters(), WAITERS_MAX)],
        "fault": None if known.fault is None else known.fault.message,
        **known.summary(),
    }


def _sessions(state: State, wanted: Any = 0, *_: Any) -> list[dict[str, Any]]:
    """All, or the one that is wanted."""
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


def _status(state: State, *_: Any) -> dict[str, Any]:
    objects = state.registry.objects
    return {
        "sessions": len(state.sessions),
        "objects": len(objects),
        "waiting": sum(len(session.waits) for session in state.sessions.values()),
        "broken": sum(known.fault is not None for known in objects.values()),
        "fence": state.fence,
        "ballot_in_force": list(state.ballot_in_force),
    }


QUESTIONS: Final[dict[str, Callable[..., Any]]] = {"locks": _locks, "sessions": _sessions, "status": _status}
