# SPDX-License-Identifier: Apache-2.0
"""Checks the order of messages on each client's connection, in both directions, without using clocks.

Messages first sent on a connection that lasts appear in the log in the order sent, and a read is answered from a
state that includes them all. Before a replica acknowledges a keepalive, it has sent the client every reply that
it had applied when the keepalive was sent: no reply needs a reconnect to be delivered.

Messages resent after a reconnect, up to the first keepalive, may be reordered with their older copies. By then
everything that may have been lost with the old connection and still matters has been resent. (Acknowledgements of
replies are exempt: the replica reports them later in its own commands. See redelivery.py.)
"""

from typing import TYPE_CHECKING, Any, Final

from dthreading._client.session.calls import READ
from dthreading.wire import messages as wire
from dthreading.wire.codec import TAGS, decode, encode
from dthreading.wire.kinds.primitives import DELETE, deletion_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.session.calls import PendingCall
    from dthreading._client.session.core import ClientSession
    from tests.faults.sim.clients.client import Ask, SimulatedClient

__all__ = ["OrderChecker", "SentMessages"]

_TAG_OF: Final = {kind: tag for tag, kind in TAGS.items()}
_KEEPALIVE: Final = _TAG_OF[wire.Keepalive]
_RESUME: Final = _TAG_OF[wire.Resume]
_ATTACH_WITH_DETACH: Final = encode(wire.Attach(1, 2, "", "", "", (), 0, create=True, detaches=1))[:2]
_ORDERED: Final = {_TAG_OF[kind] for kind in (wire.Call, wire.Withdraw, wire.Attach, wire.Detach)}
_KEPT: Final = {_TAG_OF[kind] for kind in (wire.Withdraw, wire.Detach)}


Answered = dict[tuple[int, int, int], tuple[int, int]]


def _is_method_call(body: bytes) -> bool:
    """Return whether this calls a user's method, which is logged only after it ran, so later messages may pass it."""
    return getattr(decode(body), "operation", "") == "call"


def _is_forced_deletion(body: bytes) -> bool:
    """Return whether this is a deletion with force. The replica adds the credential, so the log has other bytes."""
    if DELETE.encode() not in body or type(call := decode(body)) is not wire.Call:
        return False
    deletion = deletion_in(call)
    return deletion is not None and bool(deletion.forced_by)


def _parts_of(body: bytes) -> list[bytes]:
    """Return the `Attach` and the `Detach` that this message stands for, or nothing if it is an ordinary message.

    The two are checked separately, since a resend and a replica may both take them apart.
    """
    if not body.startswith(_ATTACH_WITH_DETACH):
        return []
    attach = decode(body)
    return [encode(attach._replace(detaches=0)), encode(wire.Detach(attach.session, attach.detaches))]


class SentMessages:
    """The messages that one client has sent on its current connection."""

    def __init__(self, client: SimulatedClient) -> None:
        self.client = client
        self.connection = 0
        self.began_us = -1
        self.ready_us = -1
        """When the connection became ready and sent its first keepalive, or -1."""
        self.said: dict[bytes, int] = {}
        """The messages first sent on this connection that are not in the log yet, with their numbers, in order."""
        self.reads: dict[bytes, int] = {}
        """The reads in flight, and how many messages were sent before each."""
        self.count = 0
        self.taken_up = 0
        """The replica's applied slot when this connection became ready."""
        self.beats: dict[int, tuple[int, int]] = {}
        """For each keepalive: the replica's applied slot when it was sent, and how many messages were sent before it.
        """
        self.arrived = 0
        """How many messages are known to have arrived."""
        self.owed: dict[bytes, Any] = {}
        """The decoded messages of earlier connections that may be lost and that the session must resend."""
        self.again: dict[bytes, Any] = {}
        """The messages that were resent on this connection, and may be lost again."""
        self.before_ready: set[bytes] = set()
        """All that was sent on this connection before it was ready. A later note may have the same bytes."""
        self.session: ClientSession | None = None


class OrderChecker:
    """The connections of all clients.

    Args:
        applied: returns a replica's applied slot, or 0 while it is down.
        stands: returns whether an abandoned call still has an effect.

    """

    def __init__(self, applied: Callable[[int], int], stands: Callable[[tuple[int, int, int]], bool]) -> None:
        self._applied = applied
        self._stands = stands
        self._words: dict[bytes, SentMessages] = {}
        """The connection of each message that is in some `said`."""
        self.heard: dict[int, tuple[int, int]] = {}
        """For each session: when its client last sent a keepalive, and its lease."""
        self._reads: set[bytes] = set()
        """The frames of read-only calls."""
        self._unframed: list[PendingCall] = []
        """The read-only calls whose frames are not built yet."""

    def asks(self, call: PendingCall) -> None:
        """Record the start of a call. Reads are noted, since only the other calls are ordered by the log."""
        if call.policy is READ:
            self._unframed.append(call)

    def says(self, words: SentMessages, connection: int, body: bytes, now_us: int) -> None:
        """Record a message that the client sends on that connection."""
        if parts := _parts_of(body):
            for part in parts:
                self.says(words, connection, part, now_us)
            return
        if connection != words.connection:
            self._begin(words, connection)
            words.began_us = now_us
        if self._unframed:
            self._reads.update(call.frame[4:] for call in self._unframed if call.frame)
            self._unframed = [call for call in self._unframed if not call.frame and not call.completed]
        tag = body[1]
        if words.client.session.id:
            self.heard[words.client.session.id] = now_us, words.client._ttl_ms * 1000
        elif tag == _RESUME:  # of the lost session, which the client has to close first
            self.heard[decode(body).session] = now_us, words.client._ttl_ms * 1000  # type: ignore[union-attr]
        if tag == _KEEPALIVE:
            applied = self._applied(words.client.line.replica)
            if words.ready_us < 0:
                words.ready_us, words.taken_up = now_us, applied
                self._check_all_resent(words)
            words.beats[decode(body).beat] = applied, words.count  # type: ignore[union-attr]
        elif tag not in _ORDERED or _is_forced_deletion(body):
            return
        elif words.ready_us < 0:
            words.before_ready.add(body)
            if (word := words.owed.pop(body, None)) is not None:
                words.again[body] = word
        elif body in self._reads:
            self._reads.discard(body)
            words.reads[body] = words.count
        elif body not in self._words and body not in words.before_ready:
            words.count += 1
            words.said[body] = words.count
            self._words[body] = words

    def _begin(self, words: SentMessages, connection: int) -> None:
        if words.session is not words.client.session:
            words.session = words.client.session
            for bodies in (words.owed, words.said, words.again):
                self._forget(bodies)
            words.owed, words.said, words.again = {}, {}, {}
        lost = [body for body, number in words.said.items() if number > words.arrived]
        for body in words.said:
            del self._words[body]
        words.owed |= words.again
        words.owed |= {body: decode(body) for body in lost if body[1] in _KEPT}
        for body in words.owed:
            self._words[body] = words
        words.said, words.again, words.reads, words.beats = {}, {}, {}, {}
        words.connection, words.ready_us, words.before_ready = connection, -1, set()

    def _forget(self, bodies: dict[bytes, Any]) -> None:
        for body in bodies:
            self._words.pop(body, None)

    def _check_all_resent(self, words: SentMessages) -> None:
        """Check that a session which has resumed on a new connection has resent everything it must."""
        session, owed = words.client.session, words.owed
        words.owed = {}
        self._forget(owed)
        for word in owed.values():
            if type(word) is wire.Withdraw:
                call_slot = session._call_slots.get(word.call_slot)
                assert call_slot is not None
                call = call_slot.undo if word.undo else call_slot.pending
                stands = word.undo and self._stands((word.session, word.call_slot, word.number))
                if not stands and (call is None or call.number != word.number):
                    continue
            raise AssertionError(f"{words.client.name} came back, and did not say again {word}")

    def applied(self, value: bytes) -> None:
        """Check that the log's next entry has not overtaken an earlier message of its client."""
        for part in _parts_of(value):
            self.applied(part)
        words = self._words.pop(value, None)
        if words is None:
            return
        if words.owed.pop(value, None) is not None or words.again.pop(value, None) is not None:
            return
        first = next(word for word in words.said if word == value or not _is_method_call(word))
        del words.said[value]
        if words.client.line.connection == words.connection:
            assert first == value, f"{words.client.name}: {decode(value)} has overtaken {decode(first)}"

    def read_answered(self, words: SentMessages, ask: Ask, call: PendingCall) -> None:
        """Check that a read which bypassed the log has not overtaken an earlier message."""
        before = words.reads.pop(call.frame[4:], None)
        if before is None or words.client.line.connection != words.connection:
            return
        first = next((said for said in words.said.items() if not _is_method_call(said[0])), None)
        assert first is None or first[1] > before, (
            f"{words.client.name} was answered {ask} before it had done {decode(first[0])}, which it said first"
        )

    def acknowledged(self, words: SentMessages, beat: int, answered: Answered) -> None:
        """Check an acknowledged keepalive. `answered` has the slot and time of the log's latest answer to each call."""
        session = words.client.session
        if words.client.line.connection != words.connection or beat not in words.beats:
            return
        known, words.arrived = words.beats[beat]
        if words.again:
            self._forget(words.again)
            words.again = {}
        words.beats = {other: then for other, then in words.beats.items() if other > beat}
        for call_slot in session._call_slots.all():
            call = call_slot.pending
            if call is None:
                continue
            slot, _ = answered.get((session.id, call_slot.index, call.number), (0, 0))
            assert not words.taken_up < slot <= known, (
                f"{words.client.name} was not told of the answer to {call.operation} on {call.target} in slot {slot},"
                f" though its replica was at {known}"
            )
