# SPDX-License-Identifier: Apache-2.0
"""Sessions and their call slots in the replicated state: each slot's last call and reply, so that a call happens once.

At most once, from these fields alone: (session, call slot, number) names a call for ever and a call slot's numbers
grow. So a number above the call slot's last is new, the last itself is a copy (answered again, or told that it is
parked), and a lower one is a copy of something whose caller has moved on. Nothing here decides; the machine does.
"""

from __future__ import annotations

from dthreading.wire.messages import Reply, Status
from replicas.objects.base import Operation, Refused, Replicated
from replicas.objects.wait_queue import Waiter

__all__ = ["CallSlot", "Session", "Sessions", "parked", "refused"]


def refused(call_slot: int, number: int, refusal: Refused) -> Reply:
    """The reply by which a call raises."""
    return Reply(call_slot, number, int(Status.ERROR), refusal.value)


def parked(call_slot: int, number: int) -> Reply:
    """The reply that says: it waits."""
    return Reply(call_slot, number, int(Status.PARKED), None)


class CallSlot:
    """One call slot. At most one of `waiter` and `reply` is set; neither: the answer was acknowledged."""

    __slots__ = ("number", "operation", "reply", "subject", "waiter")

    def __init__(self, number: int) -> None:
        self.number = number
        self.waiter: Waiter | None = None
        self.reply: Reply | None = None
        # What the answer handed out and who could take it back; None once the answer is acknowledged.
        self.subject: Replicated | None = None
        self.operation: Operation | None = None

    @property
    def stands(self) -> bool:
        """Whether an undo leaves its answer as it is: it gave nothing, or nothing that can be taken back. A grant whose
        object is gone does not stand, since whoever undoes it takes a grant for one that was still on its way.
        """
        reply = self.reply
        if reply is None or (self.operation is not None and self.operation.undoable):
            return False
        return self.subject is not None or reply.status != Status.OK or reply.value is None or reply.value is False

    def settle(self, reply: Reply, subject: Replicated | None = None, operation: Operation | None = None) -> None:
        """The call of this call slot is answered."""
        self.waiter = None
        self.reply = reply
        self.subject = subject
        self.operation = operation


class Session:
    """One client. `id` is the slot of its opening."""

    __slots__ = (
        "call_slots",
        "epoch",
        "handle_top",
        "handles",
        "holdings",
        "id",
        "label",
        "namespace",
        "namespaces",
        "nonce",
        "ttl_ms",
        "waits",
    )  # fmt: skip

    def __init__(self, id: int, nonce: bytes, ttl_ms: int, namespace: str, label: str) -> None:
        self.id = id
        self.nonce = nonce
        self.ttl_ms = ttl_ms
        self.namespace = namespace
        self.label = label
        self.epoch = 1
        """Raised by every Open and Resume that is applied: an Expire proposed before it has come too late."""
        self.call_slots: dict[int, CallSlot] = {}
        self.handles: dict[int, Replicated | Refused] = {}
        """What each handle means, or why it means nothing."""
        self.handle_top = 0
        """The highest handle ever attached or detached: an Attach that comes again, or too late, is known by it."""
        self.holdings: dict[int, Replicated] = {}
        """By number, the objects that are to hear of the session's end, by when it came to have something there."""
        self.waits: dict[int, Waiter] = {}
        """By call slot, its parked calls in the order they parked."""
        self.namespaces: dict[str, None] = {}
        """Its own namespace and all others that it has attached to objects of."""


class Sessions(dict[int, Session]):
    """All live sessions by id, in the order they were opened; and by nonce, so that a resent Open finds its session."""

    def __init__(self) -> None:
        super().__init__()
        self._by_nonce: dict[bytes, Session] = {}

    def add(self, session: Session) -> None:
        """A session that was just opened or restored."""
        assert session.id not in self
        assert session.nonce not in self._by_nonce
        self[session.id] = session
        self._by_nonce[session.nonce] = session

    def drop(self, session: Session) -> None:
        """It has ended."""
        del self[session.id]
        del self._by_nonce[session.nonce]

    def opened_with(self, nonce: bytes) -> Session | None:
        """The session that this Open has opened before."""
        return self._by_nonce.get(nonce)

    def label(self, session: int) -> str:
        """The session's label; "" if it has ended."""
        return self[session].label if session in self else ""
