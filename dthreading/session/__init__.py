# SPDX-License-Identifier: Apache-2.0
"""A client's session, without I/O: numbered calls, resending, the lease, and what a lost session means."""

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
    CallPolicy,
    Carrier,
    PendingCall,
    Question,
    Target,
)
from dthreading.session.core import ClientSession
from dthreading.session.endings import OnLost, loss
from dthreading.session.lease import State
from dthreading.session.retry_policy import Deadline, Fate, lost_by, when_late, when_lost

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
    "CallPolicy",
    "Carrier",
    "ClientSession",
    "Deadline",
    "Fate",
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
