# SPDX-License-Identifier: Apache-2.0
"""Connects to a replica, gets the session accepted there, and reconnects whenever that connection fails.

It decides nothing about calls: messages about the session are passed to the session. The session is on one connection
at a time, and leaves a follower only for a connection to the leader that is already made (`move`). A dropped one that
another thread still reads or writes is closed later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dthreading._client.connection import deadlock_reports
from dthreading._client.connection.link import LAST_WRITE_S, STUCK_S, Link
from dthreading._client.connection.move import MoveToLeader
from dthreading._client.discovery.server_rotation import connect_part
from dthreading._client.process import notices
from dthreading._client.process.logger import logger
from dthreading._client.process.thread_ids import locate
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import NEVER, monotonic, sleep
from dthreading._system.platforms import POLLIN, POLLOUT
from dthreading._system.processes import fresh_nonce
from dthreading.errors import (
    DThreadingError,
    GroupUnreachable,
    LimitExceeded,
    NotAllowed,
    NotAuthenticated,
    ProtocolError,
    WrongGroup,
)
from dthreading.wire import messages as wire
from dthreading.wire.auth.handshake import Relayed
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame
from dthreading.wire.group_ids import descends
from dthreading.wire.sockets import dead_peers

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.discovery.discovery import Finder
    from dthreading._client.discovery.resolve import Endpoint
    from dthreading.wire.auth.keys import Identity

__all__ = ["Dialer"]

ATTEMPT_S_MAX: Final = 2.0
"""How long a replica may take from connect() until it accepts the session, before the next is tried."""

ATTEMPT_S_MIN: Final = 0.25
"""The lower bound of that. In between it is a sixth of the lease, so that several replicas are tried within one."""

ATTEMPT_S_FAR: Final = 10.0
"""The upper bound for a replica on another machine that accepts the connection but is slow: far away, or busy."""

CLOSE_ANYWAY_S: Final = 60.0
"""After this, a dropped connection is closed even if a stuck thread still uses it."""

REJECTIONS: Final = LimitExceeded | NotAllowed | NotAuthenticated | WrongGroup
"""The errors of a replica that was reached, and will not serve this client."""


class _BlockedWrite:
    """A connection that another thread is writing to, its count of writes, and since when."""

    def __init__(self, link: Link, since: float) -> None:
        self.link, self.written, self.since = link, link.written, since


def _connect(endpoint: Endpoint, identity: Identity | None) -> Link:
    """A plain or TLS connection, as the endpoint requires."""
    if not endpoint.encrypted:
        return Link(endpoint, identity)
    with loading():
        from dthreading._client.connection.secure_link import SecureLink  # noqa: PLC0415 - imports `ssl`, which is slow

    return SecureLink(endpoint, identity)


class Dialer:
    """The connection to the group. All methods belong to the service thread; `link` may be read by any.

    Args:
        finder: says where to dial, and when.
        lease: the requested lease, in seconds.
        connect: creates a link from what the finder returns.
        fresh: returns an unused nonce for a session.

    """

    def __init__(
        self,
        finder: Finder,
        lease: float,
        *,
        connect: Callable[..., Link] | None = None,
        fresh: Callable[[], bytes] = fresh_nonce,
    ) -> None:
        self.recalled: set[int] = set()
        """Tokens of kept locks that the group has recalled, until the service thread has handled them."""
        self.unwatched: Link | None = None
        """The latest connection whose replica would not see this process die, so that no lock is kept on it."""
        self.link: Link | None = None
        """The connection on which the session is accepted."""
        self.move: MoveToLeader | None = None
        """The attempt to reach the leader, beside the current connection."""
        self.last_error: DThreadingError | None = None
        """Why there is none, as far as is known."""
        self.cluster = ""
        """The id of the group, once a replica has reported it."""
        self._finder = finder
        self._route = finder.route
        self._connect = connect or _connect
        self._new_nonce = fresh
        self._dialing: Link | None = None
        self._blocked_write: _BlockedWrite | None = None
        self._announced: ClientSession | None = None
        """The session that the current connection is for, from the end of the handshake on."""
        self._logged: set[str] = set()
        """Rejections logged since the last success."""
        self._sessions: set[int] = set()
        """The ids of all sessions so far."""
        self._give_up_at = 0.0
        self._check_peer_at = NEVER
        """When to check whether the peer's machine is alive."""
        self._attempt_s = self._attempt_s_near = max(ATTEMPT_S_MIN, min(lease / 6, ATTEMPT_S_MAX))
        self._unclosed: list[tuple[float, Link]] = []
        """Dropped links that another thread still used, each with the time when it is closed anyway."""

    @property
    def current(self) -> Link | None:
        """The connection in use, or the one that is being made."""
        return self.link if self.link is not None else self._dialing

    def next_at(self, session: ClientSession | None) -> float:
        """When `tick` is due."""
        due = NEVER
        if self._dialing is not None:
            due = self._dial_deadline(self._dialing) if self.move is None else NEVER
        elif self.link is not None and session is not None and session.state is State.JEOPARDY:
            due = self._give_up_at
        elif self.link is None and session is not None and not session.over:
            due = self._finder.dial_at()
        due = min(due, self._check_peer_at, NEVER if self.move is None else self.move.next_at)
        blocked = self._blocked_write
        return due if blocked is None else min(due, blocked.since + STUCK_S + blocked.link.slack_s)

    def _dial_deadline(self, link: Link) -> float:
        if link.connecting:
            return self._give_up_at - self._attempt_s * (1 - connect_part(self._route.rounds))
        return self._give_up_at

    def postpone(self, seconds: float) -> None:
        """Gives the replica more time, because this thread has not run for so long."""
        self._give_up_at += seconds
        if self.move is not None:
            self.move.give_up_at += seconds

    def restart_timeout(self, now: float) -> None:
        """Gives the replica its whole time again, because it owes no answer so far."""
        self._give_up_at = max(self._give_up_at, now + self._attempt_s)

    def tick(self, session: ClientSession | None, now: float) -> None:
        """Drops a connection that is no longer useful, and dials if a session needs one."""
        link = self.current
        if link is not None:
            self._check_link(link, session, now)
        if self._unclosed:
            self._unclosed = [(at, dropped) for at, dropped in self._unclosed if not dropped.close(at_once=now >= at)]
        if self.current is None and session is not None and not session.over and now >= self._finder.dial_at():
            self._dial(session, now)
        self._check_peer_at = NEVER
        if self.link is not None and self.link.watched:
            self._check_peer_at = now + (
                dead_peers.LOOK_S if session is not None and session.lent() else dead_peers.PROBE_S
            )

    def serve(self, session: ClientSession | None, events: int, clock: Callable[[], float]) -> bool:
        """Handles poll events of the connection. True: only replies came."""
        link = self.current
        if link is None:
            return False
        if events & POLLOUT and link.wants_to_write:
            link.writable()
        if not events & ~POLLOUT or link.broken is not None:
            return False
        if not link.role.ours:
            link.broken = f"the connection to {link.name} has ended"
            return False
        return self._receive(link, session, clock, receive=True) and events == POLLIN

    def catch_up(self, session: ClientSession | None, clock: Callable[[], float]) -> None:
        """Handles the frames that callers have read and left in the inbox."""
        link = self.link
        if link is not None and link.broken is None and (link.inbox or link.is_corrupt):
            link.catching_up = True
            try:
                self._receive(link, session, clock, receive=False)
            finally:
                link.catching_up = False

    def _receive(self, link: Link, session: ClientSession | None, clock: Callable[[], float], *, receive: bool) -> bool:
        """Reads and dispatches messages. True: only replies came, on the connection in use, which is still healthy."""
        try:
            messages = link.read(receive=receive)
        except DThreadingError as error:
            if isinstance(error, ProtocolError) and link.name not in str(error):
                error = ProtocolError(f"{link.name} is no replica of ours: {error}")
            self._refused(link, session, error)
            return False
        now = clock()
        if link is self._dialing and link.welcome is not None and self._announced is None and self.move is None:
            self._on_welcome(link, session, now)
        only_replies = link is self.link
        try:
            for message in messages:
                if type(message) is wire.Reply and session is not None:
                    session.step(message, now)
                else:
                    only_replies = False
                    self._step(link, session, message, now)
        except ProtocolError as error:
            self._refused(link, session, error)
        if link is self._dialing and session is not None and session.ready and link.broken is None:
            self._accepted(link, session, now)
        return only_replies and link.broken is None and not link.unsent and session is not None and not session.over

    def flush(self, clock: Callable[[], float]) -> None:
        """Writes the outbox. If another thread is writing, watches that it does not get stuck."""
        link = self.current
        if link is None or link.flush():
            self._blocked_write = None
            return
        now = clock()
        blocked = self._blocked_write
        if blocked is None or blocked.link is not link or blocked.written != link.written:
            self._blocked_write = _BlockedWrite(link, now)
        elif now - blocked.since >= STUCK_S + link.slack_s:
            link.broken = link.broken or "a thread did not come back from a write"

    def drop(self, session: ClientSession | None, now: float, why: str, *, failed: bool = True) -> None:
        """Drops the current connection."""
        link = self.current
        if link is None:
            return
        logger.debug("the connection to %s ended: %s", link.name, why)
        was_used = self.link is not None
        self.link = self._dialing = self._blocked_write = None
        self._end_move()
        if session is not None:
            session.disconnected()
        if failed and not isinstance(self.last_error, REJECTIONS):
            self.last_error = GroupUnreachable(why)
        if not link.close():
            self._unclosed.append((now + CLOSE_ANYWAY_S, link))
        if was_used:
            self._route.lost(now)
        if failed:
            self._failed(session, now)

    def close(self, *, forked: bool = False) -> None:
        """Closes every descriptor. `forked`: the parent still uses the connections."""
        self._end_move()
        for link in (self.link, self._dialing, *(link for _, link in self._unclosed)):
            if link is not None and (forked or not self._closed_in_time(link)):
                link.close(at_once=True)
        self.link = self._dialing = None

    @staticmethod
    def _closed_in_time(link: Link) -> bool:
        """Closes the link, and gives a thread that still uses it a moment to return."""
        until = monotonic() + LAST_WRITE_S
        while not link.close():
            if monotonic() >= until:
                return False
            sleep(LAST_WRITE_S / 100)
        return True

    def _check_link(self, link: Link, session: ClientSession | None, now: float) -> None:
        if session is None or session.over:
            link.flush_last()
            self.drop(session, now, "its session is over", failed=False)
        elif link.broken is not None:
            self.drop(session, now, link.broken)
        elif link is self._dialing and self.move is not None:
            self._check_move(self.move, link, session, now)
        elif link.welcome is not None and session is not self._announced:
            # A call has already created the next session, and this connection would never send its Open.
            link.flush_last()
            self.drop(session, now, "its session was over", failed=False)
        elif link is self._dialing:
            if now >= self._dial_deadline(link):
                self._time_out(link, session, now)
        elif link.watched and dead_peers.is_silent(link.socket):
            self.drop(session, now, f"the machine of {link.name} gives no sign of life")
        elif session.state is State.JEOPARDY and now >= self._give_up_at:
            self.drop(session, now, f"{link.name} has acknowledged no keepalive for half a lease")
        elif session.is_leaving:
            self._end_move()  # its last messages are for this connection
        elif move := self._ensure_move(link, now):
            self._check_move(move, link, session, now)

    def _time_out(self, link: Link, session: ClientSession, now: float) -> None:
        waited_s = self._attempt_s - (self._give_up_at - self._dial_deadline(link))
        # A replica that has welcomed us may only lack a leader. Then the others must be tried before the lease ends.
        if link.watched and (link.welcome is None or self._route.rounds):
            self._attempt_s = min(2 * self._attempt_s, ATTEMPT_S_FAR)
        self.drop(session, now, f"{link.name} did not answer within {waited_s:.3g} s")

    def _ensure_move(self, link: Link, now: float) -> MoveToLeader | None:
        """The move away from `link`, which is begun if it is due."""
        if self.move is None and self._route.should_move(self._finder.name, link.peer, now):
            assert link.welcome is not None
            self.move = MoveToLeader(self._finder, self._connect, link.welcome.cluster, self._attempt_s, now)
        return self.move

    def _check_move(self, move: MoveToLeader, link: Link, session: ClientSession, now: float) -> None:
        """Leaves `link` if the leader is reached, and stays on it if the leader cannot be."""
        if (leader := move.tick(now)) is not None:
            self.move = None
            self.drop(session, now, "moving to the leader", failed=False)
            self._finder.name, self._dialing = move.server, leader
            self._route.dialed(move.server)
            link = leader
        elif move.failure:
            logger.debug("staying at %s, away from the leader %s: %s", link.name, move.server, move.failure)
            self._end_move()
        if link is self._dialing and self.move is None:
            self._give_up_at = now + self._attempt_s
            self._announce(link, session, now)

    def _end_move(self) -> None:
        move, self.move = self.move, None
        if move is not None and move.link is not None:
            move.link.close(at_once=True)  # no other thread knows it

    def _step(self, link: Link, session: ClientSession | None, message: wire.Message, now: float) -> None:
        match message:
            case wire.Leader(address=address):
                self._route.leads(address)
            case wire.Servers(addresses=addresses):
                self._route.told(addresses)
            case wire.MoveOn(reason=reason):
                link.broken = f"{link.name} sends its clients on: {reason}"
            case wire.Recall(token=0):
                self.unwatched = link
            case wire.Recall(token=token):
                self.recalled.add(token)
            case wire.QueryAnswer(number=wire.NOTICE, value=str(text)):
                notices.report(text)
            case wire.StackRequest():
                link.outbox.append(frame(encode(locate(message))))
            case wire.Probe() if session is not None and session.ready:
                link.outbox.append(frame(encode(deadlock_reports.answer(message, session))))
            case wire.Deadlocked() if session is not None and session.id == message.session:
                deadlock_reports.report(message, session)
            case wire.Opened(nonce=nonce, session=given) if (
                session is not None and not session.id and nonce == session.opening.nonce and given in self._sessions
            ):
                # A restored group reuses session ids that were assigned after its backup. This process's stale holds
                # under that id would look valid.
                session.opening.nonce = b""
                link.outbox.append(frame(encode(wire.Close(given))))
                link.flush_last()
                link.broken = f"{link.name} has given the id of a former session"
            case _ if session is not None:
                session.step(message, now)

    def _dial(self, session: ClientSession, now: float) -> None:
        try:
            found = self._finder.next(now)
            if found is None:
                return
            self._announced = None
            self._give_up_at = now + self._attempt_s
            self._dialing = self._connect(*found)
        except DThreadingError as error:
            self._note_error(session, error)
            self._failed(session, now)
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            what = error.strerror if isinstance(error, OSError) else f"{type(error).__name__}: {error}"
            why = f"connecting to {self._finder.name} failed: {what}{self._finder.hint}"
            self._note_error(session, GroupUnreachable(why))
            self._failed(session, now)

    def _failed(self, session: ClientSession | None, now: float) -> None:
        try:
            self._finder.failed(now)
        except DThreadingError as error:
            self._note_error(session, error)
            if session is not None:
                session.refuse(error)

    def _on_welcome(self, link: Link, session: ClientSession | None, now: float) -> None:
        assert link.welcome is not None
        cluster = link.welcome.cluster
        if cluster and cluster != self.cluster:
            if self.cluster and not descends(cluster, self.cluster):
                why = f"{link.name} belongs to the group {cluster}, this process to {self.cluster}"
                self._refused(link, session, WrongGroup(why))
                return
            if self._finder.starts_group_check(link.welcome, now):
                self.drop(session, now, "other servers are asked for their group first", failed=False)
                return
            if self.cluster:
                self._follow(cluster, session, now)
        if cluster or not self.cluster:  # a replica that has lost its disk knows no members
            self._route.told(link.welcome.servers)
        self._route.leads(link.welcome.leader)
        if self._route.is_first_attempt and self._ensure_move(link, now):
            return  # a session opened here would move at once; after a failed attempt it has no time to wait
        if session is not None and not session.over:
            self._announce(link, session, now)

    def _announce(self, link: Link, session: ClientSession, now: float) -> None:
        self._announced = session
        session.connected(link.outbox, self._new_nonce(), now)
        link.flush()

    def _accepted(self, link: Link, session: ClientSession, now: float) -> None:
        """The group has accepted the session: the link that was being dialed is now the one in use."""
        self._finder.succeeded()
        self.last_error = None
        self._logged.clear()
        self._sessions.add(session.id)
        self._dialing = None
        if link.watched:
            took_s = now - self._give_up_at + self._attempt_s
            self._attempt_s = max(self._attempt_s_near, min(2 * took_s, ATTEMPT_S_FAR))
        # A session that arrives in jeopardy gets time for a keepalive.
        self._give_up_at = now + self._attempt_s
        # From here on any thread may write to it.
        self.link = link
        if not self.cluster and link.welcome is not None:
            self.cluster = link.welcome.cluster

    def _follow(self, cluster: str, session: ClientSession | None, now: float) -> None:
        """Switches to a group restored from ours. It may lack acknowledged calls, so the session ends."""
        logger.warning("the group %s was restored as %s, with which this process goes on", self.cluster, cluster)
        self.cluster = cluster
        if session is not None and session.id:
            session.step(wire.Ended(session.id), now)

    def _refused(self, link: Link, session: ClientSession | None, error: DThreadingError) -> None:
        """Handles a rejection, or a peer that does not speak our protocol."""
        link.broken = str(error)
        if isinstance(error, Relayed) and not link.encrypted:
            self._finder.encrypt(self._finder.name)
            return
        is_about_session = session is self._announced and isinstance(error, NotAllowed | WrongGroup)
        if session is not None and is_about_session and session.opening.refused():
            return
        line = str(error) if link.name in str(error) else f"{link.name}: {error}"
        if line not in self._logged:  # the attempt repeats until the cause is fixed
            self._logged.add(line)
            logger.warning("%s", line)
        if isinstance(error, ProtocolError) and link.welcome is not None:
            return
        self._note_error(session, error)

    def _note_error(self, session: ClientSession | None, error: DThreadingError) -> None:
        """Records the error. If retrying is pointless, fails the calls that wait for a session to open."""
        self.last_error = error
        if isinstance(error, REJECTIONS | ProtocolError):
            hopeless = self._route.refused(self._finder.name, by_group=not self._may_be_another_program(error))
            if hopeless and session is not None:
                session.refuse(error)

    def _may_be_another_program(self, error: DThreadingError) -> bool:
        """Whether the rejection may come from another program at that address. A mismatched secret at the first contact
        means that ours is wrong; not so once it has worked, or if the address was unreachable a moment ago.
        """
        if isinstance(error, NotAuthenticated):
            return bool(self.cluster) or self._route.was_unreachable(self._finder.name)
        return isinstance(error, ProtocolError) or (isinstance(error, WrongGroup) and bool(self.cluster))
