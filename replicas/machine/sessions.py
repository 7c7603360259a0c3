# SPDX-License-Identifier: Apache-2.0
"""Sessions and their call slots in the replicated state: each slot's last call and reply, so that a call happens once.

(session, call slot, number) identifies a call for ever, and the numbers of a call slot increase. So a higher number
than the last is a new call, the same number is a duplicate (answered again, or told that it is parked), and a lower one
is stale. This module only holds the data; `core` has the rules.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field

from dthreading.wire.messages import Reply, Status
from replicas.objects.base import Operation, Refused, Replicated, Waiter

__all__ = ["CallRecord", "Session", "Sessions", "parked", "refused"]


def refused(call_slot: int, number: int, refusal: Refused) -> Reply:
    """The reply that makes a call raise."""
    return Reply(call_slot, number, int(Status.ERROR), refusal.value)


def parked(call_slot: int, number: int) -> Reply:
    """The reply that says that a call is waiting."""
    return Reply(call_slot, number, int(Status.PARKED), None)


@dataclass(slots=True, eq=False)
class CallRecord:
    """At most one of `waiter` and `reply` is set; neither: the answer was acknowledged."""

    number: int
    waiter: Waiter | None = None
    reply: Reply | None = None
    # The object and operation to tell when the answer is acknowledged or undone; None after that.
    subject: Replicated | None = None
    operation: Operation | None = None

    @property
    def is_final(self) -> bool:
        """Whether an undo leaves the answer as it is, because it granted nothing that can be taken back. A grant whose
        object is gone is not final: the client that undoes it would take it for a grant that was still on its way.
        """
        reply = self.reply
        if reply is None or (self.operation is not None and self.operation.undoable):
            return False
        return self.subject is not None or reply.status != Status.OK or reply.value is None or reply.value is False

    def complete(self, reply: Reply, subject: Replicated | None = None, operation: Operation | None = None) -> None:
        """Records the answer to the current call."""
        self.waiter = None
        self.reply = reply
        self.subject = subject
        self.operation = operation


@dataclass(slots=True, eq=False)
class Session:
    """One client. `id` is the slot of its `Open`. The fields up to `handle_top` are in the order of snapshots."""

    id: int
    nonce: bytes = field(repr=False)
    ttl_ms: int
    namespace: str
    label: str
    epoch: int = 1
    """Raised by every Open and Resume, which makes any Expire proposed earlier stale."""
    handle_top: int = 0
    """The highest handle ever attached or detached, which exposes a duplicate or late Attach."""
    call_slots: dict[int, CallRecord] = field(default_factory=dict)
    handles: dict[int, Replicated | Refused] = field(default_factory=dict)
    """The object of each handle, or why its Attach was refused."""
    holdings: dict[int, Replicated] = field(default_factory=dict)
    """By number, the objects that must be told when the session ends, in the order of acquisition."""
    waits: dict[int, Waiter] = field(default_factory=dict)
    """By call slot, its parked calls in the order they parked."""
    namespaces: dict[str, None] = field(default_factory=dict)
    """Its own namespace, and those of all objects that it has attached to."""
    owners: OrderedDict[str, None] = field(default_factory=OrderedDict)
    """The keys of the runs and processes that it has joined."""
    process: str = ""
    """The key of its own process, once a note has come."""
    is_outlived: bool = False
    """See `Note.is_outlived`."""


class Sessions(dict[int, Session]):
    """All live sessions by id, in the order they were opened; and by nonce, so that a resent Open finds its session."""

    def __init__(self) -> None:
        super().__init__()
        self._by_nonce: dict[bytes, Session] = {}

    def add(self, session: Session) -> None:
        """Adds a session that was just opened or restored."""
        assert session.id not in self
        assert session.nonce not in self._by_nonce
        self[session.id] = session
        self._by_nonce[session.nonce] = session

    def drop(self, session: Session) -> None:
        del self[session.id]
        del self._by_nonce[session.nonce]

    def opened_with(self, nonce: bytes) -> Session | None:
        """The session that an earlier Open with this nonce has opened."""
        return self._by_nonce.get(nonce)

    def label(self, session: int) -> str:
        """The session's label; "" if it has ended."""
        return self[session].label if session in self else ""
