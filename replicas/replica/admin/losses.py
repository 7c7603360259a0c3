# SPDX-License-Identifier: Apache-2.0
"""Counts expired sessions and operators' forced actions, for metrics and the health check."""

from collections import deque
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from dthreading._system.control_characters import escape_controls
from dthreading.wire.kinds.elections import lock_name
from replicas.machine.reports.inspection import SHOWN_MAX
from replicas.machine.sessions import Session
from replicas.objects.base import Replicated
from replicas.objects.kinds.user_object import UserObject

__all__ = ["Loss", "Losses"]

LOSSES_MAX: Final = 100
"""The most losses whose descriptions are kept. A rack that fails takes thousands of sessions with it."""


class Loss(NamedTuple):
    """A session that has expired with a hold ("expired") or without one ("left"), or an operator's use of force."""

    kind: Literal["expired", "left", "forced"]
    text: str
    namespace: str
    """The namespace that it concerns; "" if unknown."""


class Losses:
    """The losses since this replica started."""

    def __init__(self) -> None:
        self.expired = 0
        self.expired_holding = 0
        """How many of the expired sessions held something. The workers of a `Pool` are killed holding nothing."""
        self.forced = 0
        self.last_forced = ""
        self.latest: deque[Loss] = deque(maxlen=LOSSES_MAX)
        """The newest losses that the daemon's health check has not taken yet."""

    def note_expired(self, session: Session, held: Sequence[Replicated]) -> None:
        """Records that a session has expired while it held these objects.

        A session without holds is no cause for alarm. Many programs stop cleanly without closing it: uvicorn, for
        example, ends by raising SIGTERM again, which skips the exit handlers.
        """
        who = f"{escape_controls(session.label[:SHOWN_MAX]) or '?'} (session {session.id})"
        self.expired += 1
        if held:
            self.expired_holding += 1
            text = f"{who} has died, or lost its lease: it held {_summarize(held, session.namespace)}"
            self.latest.append(Loss("expired", text, session.namespace))
        else:
            self.latest.append(Loss("left", f"{who} has stopped or disconnected", session.namespace))

    def note_forced(self, text: str, namespace: str) -> None:
        """Records an operator's use of force."""
        self.forced += 1
        self.last_forced = text
        self.latest.append(Loss("forced", text, namespace))


def _summarize(held: Sequence[Replicated], namespace: str) -> str:
    """Names the first object of `namespace` and counts the rest. Readers may have no right to names elsewhere."""
    locks = {(obj.namespace, lock_name(obj.name)) for obj in held if isinstance(obj, UserObject)}
    held = [obj for obj in held if (obj.namespace, obj.name) not in locks]  # an election and its lock count once
    first = next((obj for obj in held if obj.namespace == namespace), None)
    if first is None:
        return f"{len(held)} of other namespaces"
    kind = first.short_class_name if isinstance(first, UserObject) else first.kind
    text = f"{kind} {first.name!r}"
    if len(held) > 1:
        text += f" and {len(held) - 1} more"
    return text
