# SPDX-License-Identifier: Apache-2.0
"""A client's session with the group, without I/O. A map: `calls` is what a call is, `endings` what is promised when
its session ends, `fate` what becomes of one that is not answered, `lease` how long we may believe to live, `opening`
how one session follows another, `words` what may be said and what means anything, `core` the session that sends calls,
again and again, until they are answered.
"""

from __future__ import annotations

from dthreading.session.calls import (
    ACQUIRE,
    CHANGE,
    END_ACTION,
    GET,
    GET_NOWAIT,
    JOIN,
    PUT,
    PUT_NOWAIT,
    PUT_SIMPLE,
    READ,
    REENTER,
    RELEASE,
    RESTORE,
    TRY_ACQUIRE,
    WAIT_BARRIER,
    WAIT_CONDITION,
    WAIT_EVENT,
    Answer,
    Carrier,
    Manner,
    PendingCall,
    Question,
    Target,
)
from dthreading.session.core import ClientSession
from dthreading.session.endings import OnLost, loss
from dthreading.session.fate import Deadline, Fate, lost_by, when_late, when_lost
from dthreading.session.lease import State

__all__ = [
    "ACQUIRE",
    "CHANGE",
    "END_ACTION",
    "GET",
    "GET_NOWAIT",
    "JOIN",
    "PUT",
    "PUT_NOWAIT",
    "PUT_SIMPLE",
    "READ",
    "REENTER",
    "RELEASE",
    "RESTORE",
    "TRY_ACQUIRE",
    "WAIT_BARRIER",
    "WAIT_CONDITION",
    "WAIT_EVENT",
    "Answer",
    "Carrier",
    "ClientSession",
    "Deadline",
    "Fate",
    "Manner",
    "OnLost",
    "PendingCall",
    "Question",
    "State",
    "Target",
    "loss",
    "lost_by",
    "when_late",
    "when_lost",
]
