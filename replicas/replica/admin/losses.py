# SPDX-License-Identifier: Apache-2.0
"""Counts expired sessions and operators' forced actions, for metrics and the health check."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from replicas.machine.reports.inspection import SHOWN_MAX
from replicas.machine.sessions import Session
from replicas.objects.base import Replicated

__all__ = ["Loss", "Losses"]

LOSSES_MAX: Final = 100
"""How many are kept for people to read: a rack that fails takes thousands of sessions with it."""


class Loss(NamedTuple):
    """Something was taken from a program."""

    kind: str
    text: str
    namespace: str
    """The namespace that it concerns; "" if unknown."""


class Losses:
    """The losses since this replica started."""

    def __init__(self) -> None:
        self.expired = self.forced = 0
        self.last_forced = ""
        self.latest: deque[Loss] = deque(maxlen=LOSSES_MAX)
        """Kept until the shell takes them."""

    def note_expired(self, session: Session, had: Sequence[Replicated]) -> None:
        """Objects that it held in other namespaces are counted, not named."""
        named = [f"{known.kind} {known.name!r}" for known in had[:1] if known.namespace == session.namespace]
        if len(had) > len(named):
            named.append(f"{len(had) - len(named)} {'more' if named else 'of other namespaces'}")
        text = f"{session.label[:SHOWN_MAX] or '?'} (session {session.id}) has died, or lost its lease"
        held = f": it held {' and '.join(named)}" if named else ""
        self.expired += 1
        self.latest.append(Loss("expired", text + held, session.namespace))

    def note_forced(self, text: str, namespace: str) -> None:
        self.forced += 1
        self.last_forced = text
        self.latest.append(Loss("forced", text, namespace))
