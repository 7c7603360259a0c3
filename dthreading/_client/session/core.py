# SPDX-License-Identifier: Apache-2.0
"""The state machine of a client's session, without I/O: it numbers calls, keeps them until they are answered, resends
them after a reconnect, and tracks the lease (CONNECTED, JEOPARDY, LOST).

Each call borrows a *call slot*. (session, call slot, number) identifies it for ever, so it is safe to resend. A call
that the leader has answered early keeps its call slot, and is resent in order, until the log has answered too.

Many threads use one session and share no lock: a call may be nested in another call of the same thread (a signal
handler, `__del__`), and would deadlock. So there are two kinds of methods:

- *any thread* (`begin`, `answered`, `finish`, `reclaim`, `holds` and the like) touch only their own call slot, and
  containers that are atomic in C.
- *one thread* (all others) are for the thread that serves the connection.

Shared state is accessed in an order that makes every interleaving safe: a call is published in its call slot *before*
`_ready` is read, and `_ready` is set *before* the call slots are read for resending. So each call is sent, perhaps
twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from dthreading._client.session.call_slots import CallSlots
from dthreading._client.session.calls import CallSlot, OneWay, PendingCall, Target, sequence_numbers
from dthreading._client.session.endings import TAKES
from dthreading._client.session.lease import Lease, State
from dthreading._client.session.message_checks import (
    CALL_TAG,
    acknowledge_frame,
    attach_frames,
    check_opened,
    check_reply,
    checked_frame,
    is_forbidden,
    is_valid,
    lost_handle,
    refused_handle,
    resend_frames,
)
from dthreading._client.session.session_start import Opening
from dthreading._system.nonces import is_marked
from dthreading.errors import from_wire
from dthreading.wire import messages as wire
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame
from dthreading.wire.handles import next_handle
from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.notes import Note, needs_note

__all__ = ["ClientSession"]

_OK: Final = int(wire.Status.OK)
_PARKED: Final = int(wire.Status.PARKED)
_ERROR: Final = int(wire.Status.ERROR)


class ClientSession:
    """The client's half of a session, from before the group has opened it until it is lost or closed.

    Args:
        namespace: the namespace of the program's names.
        label: identifies this client to operators.
        ttl_ms: the requested lease.
        news: collects the calls whose callers are to be woken, completed or parked. The one who wakes them clears it.
        former: the client's previous session, which is over. The group ends it before it opens this one.
        doubt_s: how long a process that was suspended past its lease waits to learn whether its session was given a
        grace period.
        note: returns the note about the process. None: no notes are sent, as by release 0.3.0.

    """

    def __init__(
        self,
        *,
        namespace: str,
        label: str,
        ttl_ms: int,
        news: list[PendingCall] | None = None,
        former: ClientSession | None = None,
        doubt_s: float = 0.0,
        note: Callable[[], Note] | None = None,
    ) -> None:
        self.id = 0
        self.state = State.NEW
        self.over = False
        """Invariant: never reset. Once set, nothing is begun or sent, and all pending calls are completed as lost."""
        self.why_over = ""
        self.cut_short = False
        """Whether it ended with a pending call that cannot simply be retried."""
        self.is_leaving = False
        """The process is exiting and cannot resend anything, so early answers are ignored."""
        self.handles: dict[Target, int] = {}
        self.news = news if news is not None else []
        self._call_slots = CallSlots()
        self.in_flight, self.lent = self._call_slots.in_flight, self._call_slots.lent
        self.opening: Opening = Opening(
            ttl_ms, namespace, label, former.opening if former else None, self._call_slots.taken
        )
        self._lease = Lease(ttl_ms / 1000, 0.0)
        self._doubt_s = doubt_s
        self._held_replies: deque[wire.Reply] = deque()
        """Replies that came while the lease was in doubt. They are processed once it is renewed."""
        # Invariant: _ready is _outbox once the group has accepted the session on this connection, else None.
        self._outbox: deque[bytes] | None = None
        self._ready: deque[bytes] | None = None
        self.is_flowing = False
        """It is ready, and all held and resent calls are in the outbox: a new call overtakes none."""
        self._waiting: deque[PendingCall] = deque()
        self._with_due_time: deque[PendingCall] = deque()
        """Calls with a `due` time that were submitted while they could not be sent."""
        self._last_handle = 0
        self._attaching: dict[Target, int] = {}
        """Attachments that no answer has confirmed yet, in the order of their handles."""
        self._one_way: deque[OneWay] = deque()
        """See `_send_one_way`."""
        self._has_resent = False
        """Whether calls were resent on this connection, so that an answer may come twice."""
        self._forced_fence = 0
        """No hold with a greater fence was released by an operator, as far as this client has heard."""
        self._has_resumed = False
        self._namespace, self._note = namespace, note
        self.has_noted: bool = former is not None and former.has_noted
        """Whether the group has been sent a note about this process, which each later session then repeats."""

    # --- any thread ---

    def begin(self, call: PendingCall) -> bool:
        """Sends `call`, or keeps it until the connection is back. False: the serving thread has to `submit` it."""
        handle = self.handles.get(call.target)
        if handle is None or self.over or (call.within and call.within != self.id):
            return False
        arguments = call.arguments
        if call.others:
            if any(other not in self.handles for other in call.others):
                return False
            arguments = tuple([self.handles[value] if type(value) is Target else value for value in arguments])
        tell = call.tell
        if call.unwaited or call.policy.early:
            call.sequence = call.sequence or next(sequence_numbers)
            tell = tell or not call.unwaited
        call_slot = self._call_slots.borrow()
        number = call_slot.number + 1
        try:
            fields = (CALL_TAG, self.id, call_slot.index, number, handle, call.operation, arguments, tell)
            call.frame = checked_frame(fields, shallow=True)
        except BaseException:  # KeyboardInterrupt too: the call slot is not published yet
            self._call_slots.free.append(call_slot)
            raise
        call.session = self
        call.number = call_slot.number = number
        if call.unwaited:
            self._call_slots.unwaited[call] = True
        call.call_slot, call_slot.call = call_slot, call
        # Published: from here on the serving thread may resend it or complete it as lost. If the session ended first,
        # it was never sent and never will be.
        if self.over and not call.sent:
            return False
        ready = self._ready
        if ready is not None:
            call.sent = True
            ready.append(call.frame)
        elif call.unwaited:
            call.noted = True
        return True

    def answered(self, call: PendingCall, reply: wire.Reply, now: float) -> bool:
        """Handles a reply that the thread of `call` has read itself, if the reply is for that call, or is the success
        of an unwaited one. False: the reply has to go to `step`.
        """
        index, number, status, value = reply
        call_slot = self._call_slots.get(index)
        if call_slot is None:
            self._note_forced(reply)
            return False
        addressee = call_slot.pending
        if addressee is None or addressee.number != number:
            return False
        if addressee is not call and not (addressee.unwaited and status == _OK):
            return False
        if self._attaching and not self._attaching.keys().isdisjoint((addressee.target, *addressee.others)):
            return False
        if self.over or not self._lease.runs(now) or not (status == _OK or is_valid(reply)):
            return False
        if status == _PARKED:
            self._record_parked(addressee, value, now)
        else:
            addressee.record(status, value, now)
        if addressee is not call:
            self._complete(addressee)
        return True

    def _record_parked(self, call: PendingCall, value: Any, now: float) -> None:
        """Records the notice that a call is parked. With a value, that is an early answer."""
        if value is None or not call.policy.early or call.unwaited or self.is_leaving:
            call.record(_PARKED, value, now)
            return
        copy = call.copy()
        if not call.completed and call.unconfirmed is None:  # else the serving thread has handled it meanwhile
            self._call_slots.unwaited[copy], call.unconfirmed = True, copy  # one statement, for Ctrl-C
            call.record(_OK, value[0], now)

    def _note_forced(self, reply: wire.Reply) -> None:
        """An operator releases a hold in its session's name, on a call slot that no client has. That call's number is
        at least the fence.
        """
        if reply.call_slot >= LANES_PER_SESSION_MAX and reply.status == _OK:
            self._forced_fence = max(self._forced_fence, reply.number)

    def was_forced(self, fence: int) -> bool | None:
        """Whether an operator has released a hold since that grant. None: a connection was lost, so it is unknown."""
        return self._forced_fence >= fence or (None if self._has_resumed else False)

    def finish(self, call: PendingCall) -> None:
        """Frees the call slot once the caller has read the answer. That is the last step here."""
        if call.unconfirmed is not None:
            return
        call_slot = call.call_slot
        assert call_slot is not None
        if (call.policy.carries_item or call_slot.unacknowledged) and not call.lost:
            self._call_slots.delivered(call_slot, call.number if call.policy.carries_item else 0)
        call.value = None
        free = self._call_slots.free
        # No Ctrl-C can come between these two: signals are handled only after a call and on entry to a function.
        call.finished = True
        free.append(call_slot)

    def received(self, call: PendingCall) -> bool:
        """Acknowledges the item that the caller is about to return. Returns whether more answers are expected."""
        if (ready := self._ready) is not None and call.call_slot is not None:
            ready.append(acknowledge_frame(self.id, call.call_slot.index, call.number))
        return self.expects_answers(answered=1)

    def expects_answers(self, answered: int = 0) -> bool:
        """Whether the group may still send something on this connection in reply. `answered`: how many call slots the
        caller knows to be lent to calls that have their answer.
        """
        return self._has_resent or self._lease.unanswered or (self.lent() > answered and self._call_slots.is_waiting())

    def reclaim(self, call: PendingCall) -> None:
        """Reverts `finish`, for a caller that was interrupted before it could return the answer and will abandon it."""
        if call.finished and call.call_slot is not None and self._call_slots.take_back(call.call_slot):
            call.finished = False

    @property
    def unconfirmed(self) -> list[PendingCall]:
        """Calls that were answered early, and are not known to be in the log."""
        return [call for call in list(self._call_slots.unwaited) if call.is_copy]

    def holds(self, now: float) -> bool:
        """Whether this session's grants are still valid, by the local clock. False is final."""
        return self.id != 0 and not self.over and self._lease.valid(now)

    def runs(self, now: float) -> bool:
        """As `holds`, but False is not final where the lease is in doubt."""
        return self.id != 0 and not self.over and self._lease.runs(now)

    def in_doubt(self, now: float) -> bool:
        """Whether this process was suspended or starved past its lease, and the group may still confirm the session."""
        return not self.over and self._lease.in_doubt(now)

    # --- one thread: calls ---

    def submit(self, call: PendingCall) -> None:
        """Begins a call that `begin` could not: attaches its objects first, or keeps it until the session is open."""
        if call.abandoned or call.completed:
            return
        if call.due and self._ready is None:
            self._with_due_time.append(call)
        if self.over or (call.within and call.within != self.id):
            self._complete(call, lost=True)
        elif not self.id:
            self._waiting.append(call)
        else:
            try:
                for target in (call.target, *call.others):
                    self._attach(target)
                begun = self.begin(call)
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                call.error = error
                self._complete(call)
            else:
                assert begun, "attached, and in a session that is not over"

    def withdraw(self, call: PendingCall, code: str = "") -> None:
        """Withdraws a call that has timed out; its caller waits for the final answer. A call that was never sent is
        completed here, with the error `code`, or with False if that is "".
        """
        if call.completed or call.withdrawn:
            return
        call.withdrawn = True
        call_slot = call.call_slot
        if call_slot is not None and call.sent:
            self._send(wire.Withdraw(self.id, call_slot.index, call.number, False))
            return
        self.abandon(call)
        call.expire(code)
        self._complete(call)

    def abandon(self, call: PendingCall) -> None:
        """Undoes a call whose caller has stopped waiting. Its call slot is not lent out until the undo is confirmed: a
        new call there would acknowledge a grant.
        """
        call.abandoned = True
        if call.unconfirmed is not None:
            call.completed = True  # it takes effect anyway
            return
        # Idempotent: a caller that is interrupted during its cleanup abandons its call again.
        call_slot, call.call_slot = call.call_slot, None
        if call_slot is None:
            if call in self._waiting:
                self._waiting.remove(call)
        elif call_slot.call is call and not call.finished:
            self._undo(call_slot, call)
        elif not call.finished:
            self._call_slots.free.append(call_slot)  # interrupted before it was published

    def waiting(self, index: int, number: int) -> PendingCall | None:
        """The call with that number on that call slot, if its caller still waits for it."""
        call_slot = self._call_slots.get(index)
        call = None if call_slot is None else call_slot.pending
        return call if call is not None and call.number == number and not call.abandoned else None

    def fail(self, call: PendingCall, error: Exception) -> None:
        """Undoes the call, and makes its caller raise `error`."""
        self.abandon(call)
        call.error = error
        self._complete(call)

    def refuse(self, error: Exception) -> None:
        """The group rejects this client: fails the calls that wait for the session to open."""
        waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            call.error = error
            self._complete(call)

    def detach(self, target: Target) -> None:
        """Releases the handle of a target whose last proxy is gone."""
        handle = self.handles.pop(target, None)
        if handle is not None:
            if target in self._attaching and not any(target in (call.target, *call.others) for call in self.pending):
                del self._attaching[target]  # else a resent call still needs the attachment
            self._send_one_way(wire.Detach(self.id, handle))

    def _attach(self, target: Target) -> None:
        if target in self.handles:
            return
        handle = self._last_handle = next_handle(self._last_handle, target.flags)
        frames = self._attach_frames(handle, target)  # even without a connection, to check that it can be encoded
        if self._ready is not None:
            for data in frames:
                self._ready.append(data)
        self._attaching[target] = handle
        self.handles[target] = handle  # last: other threads' calls must follow the attachment

    def _attach_frames(self, handle: int, target: Target) -> list[bytes]:
        if self._note is None or not needs_note(target.namespace, target.kind, target.lifetime, target.flags):
            return attach_frames(self.id, handle, target, None)
        self.has_noted = True
        return attach_frames(self.id, handle, target, self._note())

    def _process_note(self, **changes: Any) -> tuple[wire.Attach, ...]:
        """The note that concerns no object, unless the group has no use for one."""
        note = None if self._note is None else self._note()._replace(**changes)
        return (note.about(self.id, self._namespace),) if note is not None and (self.has_noted or note.ended) else ()

    def _undo(self, call_slot: CallSlot, call: PendingCall) -> None:
        call_slot.unacknowledged = 0
        call_slot.undo = call
        call_slot.call = None
        self._send(wire.Withdraw(self.id, call_slot.index, call.number, True))

    def _complete(self, call: PendingCall, *, lost: bool = False) -> None:
        call.lost = lost
        call.completed = True
        if not call.unwaited:
            self.news.append(call)
        elif self._call_slots.unwaited.pop(call, False):
            if call.status == _ERROR:
                call.error = from_wire(*call.value)
                self.news.append(call)
            self.finish(call)

    # --- one thread: the connection ---

    def connected(self, outbox: deque[bytes], nonce: bytes, now: float) -> None:
        """Starts on a connection whose handshake is done. Frames to send are appended to `outbox`. `nonce` is a fresh
        one, in case the session has to be opened.
        """
        assert not self.over
        self.disconnected()
        self._outbox = outbox
        first = wire.Resume(self.id, self.opening.nonce) if self.id else self.opening.connected(nonce, now)
        outbox.append(frame(encode(first)))

    def disconnected(self) -> None:
        """The connection is gone; nothing else has changed."""
        self.is_flowing = False
        self._ready = self._outbox = None

    def close(self) -> None:
        """Ends the session, and tells the group if it is connected. Pending calls are lost."""
        self._close_as(State.CLOSED, "this client closed it")

    def close_at_end(self) -> None:
        """Asks the group to end the session when the connection ends, because the process is exiting.

        No `Close` is sent: daemon threads may still run, and must keep their locks until the process is gone.
        """
        self._acknowledge()  # or the last item that each thread has taken would go back to its queue
        for note in self._process_note():
            self._send(note)
        self._send(wire.CloseAtEnd(self.id))

    def step(self, message: wire.Message, now: float) -> None:
        """Handles a message from a replica. Late and repeated ones are ignored, as are those for other sessions.

        Raises:
            ProtocolError: the message is invalid. It has changed nothing, and the connection must be dropped.

        """
        if type(message) is wire.Reply and self.runs(now):
            self._on_reply(message, now)  # no `tick`: it would change nothing for a reply
            return
        self.tick(now)
        if self.over:
            return
        match message:
            case wire.Reply() if self.id:
                self._held_replies.append(message)
            case wire.Alive(session=session, beat=beat) if session == self.id:
                if self._lease.acknowledged(beat, now):
                    self.state = State.CONNECTED
                    while self._one_way and self._one_way[0].beat < beat:
                        self._one_way.popleft()
                    while self._held_replies and self.runs(now):
                        self._on_reply(self._held_replies.popleft(), now)
            case wire.Opened(nonce=nonce, session=session) if nonce == self.opening.nonce and not self.id:
                check_opened(message)
                stall_s = self._lease.stall_s
                self._lease = Lease(message.ttl_ms / 1000, self.opening.since, self._doubt_s if is_marked(nonce) else 0)
                self._lease.stall_s = stall_s
                self.id = self.opening.session = session
                self.state = State.CONNECTED
                self._on_accepted(now)
            case wire.Resumed() | wire.Ended() if not self.id and self._outbox is not None:
                self._outbox.extend([frame(encode(answer)) for answer in self.opening.step(message, now)])
            case wire.Resumed(session=session) if session == self.id and self._ready is None:
                self._has_resumed = True
                self._on_accepted(now)
            case wire.Ended(session=session) if session == self.id:
                is_early = self.runs(now) and now > self.opening.since  # the clock of an in-process group stands still
                how = "before its lease ran out, as an operator can" if is_early else "because its lease ran out"
                self._end(State.LOST, f"the group has ended it {how}")

    def tick(self, now: float) -> None:
        """Expires due calls, checks the lease, and sends a keepalive if one is due. Idempotent."""
        while self._with_due_time and self._with_due_time[0].due <= now:
            if not (call := self._with_due_time.popleft()).sent:
                self.withdraw(call)
        if self.over or not self.id:
            return
        self._lease.observe(now)
        if not (self._lease.in_doubt(now) or self._lease.valid(now)):
            self._close_as(State.LOST, "no keepalive was acknowledged for a whole lease")
        elif self._lease.in_jeopardy(now):
            self.state = State.JEOPARDY
        if self._ready is not None and now >= self._lease.keepalive_at:
            self._keepalive(now)

    def starved(self, stall_s: float) -> None:
        """Notes that each step of the serving thread may take this long; 0: it runs on time again."""
        self._lease.stall_s = stall_s

    @property
    def is_answered(self) -> bool:
        """Whether the group has accepted the session on this connection, and has acknowledged every keepalive."""
        return self._ready is not None and not self._lease.unanswered

    def next_at(self, now: float) -> float:
        """When `tick` is due."""
        at = float("inf") if self.over or not self.id else self._lease.next_at(now, sending=self._ready is not None)
        return min(at, self._with_due_time[0].due) if self._with_due_time else at

    @property
    def ready(self) -> bool:
        """Whether the group has accepted this session on the current connection."""
        return self._ready is not None

    @property
    def pending(self) -> list[PendingCall]:
        """The calls that wait for an answer, in the order of `sequence`."""
        calls = [
            *self._waiting,
            *(call for call_slot in self._call_slots.all() if (call := call_slot.pending) is not None),
        ]
        return sorted(calls, key=lambda call: call.sequence)

    def _on_accepted(self, now: float) -> None:
        """The group has accepted the session on this connection: resends all that may have been lost with the last."""
        if (outbox := self._outbox) is None:
            return
        self._has_resent = self._call_slots.is_waiting()
        outbox.extend([frame(encode(note)) for note in self._process_note()])
        for target, handle in self._attaching.items():
            outbox.extend(self._attach_frames(handle, target))
        # These go out before `_ready` is set: their callers are running, and may make calls that depend on them.
        ordered = dict.fromkeys(self._call_slots.in_resend_order())
        for call_slot in ordered:
            outbox.extend(resend_frames(self.id, call_slot))
        # Set before the call slots are read: a call that is published later is sent by its own thread.
        self._ready = outbox
        for call_slot in self._call_slots.all():
            if call_slot not in ordered:
                outbox.extend(resend_frames(self.id, call_slot))
        self._one_way = deque(OneWay(self._lease.beat, data) for _, data in self._one_way)
        outbox.extend([data for _, data in self._one_way])
        self._keepalive(now)
        waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            self.submit(call)
        self._with_due_time.clear()
        self.is_flowing = True

    def _on_reply(self, reply: wire.Reply, now: float) -> None:
        index, number, status, value = reply
        call_slot = self._call_slots.get(index)
        if call_slot is None:
            self._note_forced(reply)
            return
        if call_slot.undo is not None:
            if call_slot.undo.undone_by(reply):
                call_slot.undo = None
                self._call_slots.free.append(call_slot)
            return
        call = call_slot.pending
        if call is None or call.number != number:
            return
        if status != _OK:
            check_reply(reply)
        if status == _ERROR and (handle := lost_handle(reply)):
            self._on_data_lost(call, handle)
        elif self._attaching and not is_forbidden(reply):
            for target in (call.target, *call.others):
                self._attaching.pop(target, None)
            if self.handles.get(call.target) == refused_handle(reply):
                del self.handles[call.target]  # the next call attaches it again, when there may be room
        parked_at = call.parked_at
        if status == _PARKED:
            self._record_parked(call, value, now)
        else:
            call.record(status, value, now)
        if call.completed:
            self._complete(call)
        elif call.tell and parked_at is None:
            self.news.append(call)

    def _on_data_lost(self, call: PendingCall, handle: int) -> None:
        """Once a caller raises ObjectGone, the next call attaches to whatever has that name now."""
        target = call.target
        if self._note is None or self.handles.get(target) != handle or call.unwaited or call.policy.is_ignored:
            return
        del self.handles[target]
        self._attaching.pop(target, None)
        self._send_one_way(self._note()._replace(is_told=True).about(self.id, target.namespace, target.name))

    def _acknowledge(self) -> None:
        if answers := self._call_slots.acknowledgements():
            self._send_one_way(wire.Acknowledge(self.id, answers))

    def _keepalive(self, now: float) -> None:
        self._acknowledge()
        self._send(wire.Keepalive(self.id, self._lease.next_beat(now)))

    def _close_as(self, state: State, why: str) -> None:
        if state is State.LOST:
            self.opening.last_note = self._process_note(is_outlived=True)
        if self._ready is not None:
            self._ready.extend([frame(encode(message)) for message in self.opening.end()])
        self._end(state, why)

    def _end(self, state: State, why: str) -> None:
        self.cut_short = any(call.policy.on_lost != TAKES and (call.sent or call.within) for call in self.pending)
        self.over = True
        self.state = state
        self.why_over = why
        self.disconnected()
        for call in self.pending:
            self._complete(call, lost=True)
        self._waiting.clear()

    def _send(self, message: wire.ToReplica) -> None:
        if self._ready is not None:
            self._ready.append(frame(encode(message)))

    def _send_one_way(self, message: wire.ToReplica) -> None:
        """Sends a message that gets no reply, and keeps it for resending until a later keepalive is acknowledged.

        That proves it arrived, not that it was chosen: a replica that dies just then may lose it. No guarantee depends
        on it. An attachment then lasts as long as its session. An item counts as undelivered until its call slot is
        reused, and is delivered again if this client dies before that.
        """
        self._one_way.append(OneWay(self._lease.beat, frame(encode(message))))
        self._send(message)
