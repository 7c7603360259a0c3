# SPDX-License-Identifier: Apache-2.0
"""Connects to a replica, gets the session accepted there, and reconnects when that fails or the leader changes.

`Dialer` decides nothing about calls, and passes the messages about the session on to the session. The classes before it
each do one part of its work.

A connection, or *link*, goes through four stages, which together are one *attempt*:

1. The socket connects.
2. The replica *welcomes* the client at the end of the handshake.
3. The client *announces* its session, with `Open` or `Resume`.
4. The group *accepts* the session. Only now does the link become `Dialer.link`, to which any thread may write.

The session is on one connection at a time. Any replica can serve it, but a follower forwards each call to the leader,
so the client then tries to reconnect to the leader. If it dropped the follower first, a leader that it cannot reach
would hold up all its calls. So it leaves a follower only for a connection that is already made: see
`ReconnectToLeader`.

Other threads may be in the middle of using a link. They usually return at once, but may never do so, as when a signal
handler blocks one inside a write. So the service thread never waits for them without a limit: see `WriteWatch` and
`DroppedLinks`.

A link is *watched* if the client checks that the machine at its other end is alive (see `wire.sockets`).
"""

from typing import Final
lazy from collections.abc import Callable

from dthreading._client.discovery.endpoints import connect_part
from dthreading._client.process import logger as process_logger
from dthreading._client.process.logger import logger
from dthreading._client.process.stacks import locate
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State, has_backlog
from dthreading._client.transport import deadlock_reports
from dthreading._client.transport.deadlock_reports import ProbeBudget
from dthreading._client.transport.link import LAST_WRITE_S, STUCK_S, Link, SecureLink
from dthreading._system.os_calls import NEVER, BlockedByPatch, monotonic, sleep
from dthreading._system.platforms import POLLIN, POLLOUT
from dthreading._system.session_processes import fresh_nonce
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
from dthreading.wire import shared_memory, sockets
from dthreading.wire.auth.handshake import Relayed
from dthreading.wire.codec import encode, frame
from dthreading.wire.identifiers import descends
from dthreading.wire.shared_memory import PROMISE
lazy from dthreading._client.discovery.endpoints import Finder
lazy from dthreading._client.discovery.resolve import Endpoint
lazy from dthreading._client.session.replies import Marker
lazy from dthreading.wire.auth.keys import Identity

# --- The timeout of an attempt

ATTEMPTS_PER_LEASE: Final = 6
"""Sets an attempt's timeout, within the bounds below, so that several replicas are tried before the lease ends."""

ATTEMPT_S_MAX: Final = 2.0
"""The upper bound of an attempt's initial timeout, after which the next replica is tried."""

ATTEMPT_S_MIN: Final = 0.25
"""The lower bound of an attempt's timeout."""

ATTEMPT_S_FAR: Final = 10.0
"""How far the timeout may grow for a replica on another machine that connects but is slow."""


class AttemptTimer:
    """The timeout of the attempts to connect, which adapts to replicas that are far away or busy.

    `timeout_s` is the initial timeout, below which it never shrinks.
    """

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.give_up_at = 0.0
        """When the current attempt times out. It is set by `start`."""
        self._initial_s = timeout_s

    @classmethod
    def for_lease(cls, lease_s: float) -> AttemptTimer:
        """Returns a timer that lets several attempts fit into one lease."""
        return cls(max(ATTEMPT_S_MIN, min(lease_s / ATTEMPTS_PER_LEASE, ATTEMPT_S_MAX)))

    @property
    def started_at(self) -> float:
        """When the current attempt began, moved forward by any time that `extend` or `postpone` has added."""
        return self.give_up_at - self.timeout_s

    def deadline(self, link: Link, *, failures: int) -> float:
        """Returns when to give up `link`, given the number of earlier failures to reach its replica.

        connect() gets only a part of the time, so that an unreachable host is skipped quickly.
        """
        if link.connecting:
            return self.give_up_at - self.timeout_s * (1 - connect_part(failures))
        return self.give_up_at

    def start(self, now: float) -> None:
        """Begins an attempt."""
        self.give_up_at = now + self.timeout_s

    def extend(self, now: float) -> None:
        """Ensures that the current attempt has at least a whole timeout left."""
        self.give_up_at = max(self.give_up_at, now + self.timeout_s)

    def postpone(self, seconds: float) -> None:
        """Delays the end of the current attempt by `seconds`."""
        self.give_up_at += seconds

    def double(self) -> None:
        """Doubles the timeout of later attempts, after one has timed out."""
        self.timeout_s = min(2 * self.timeout_s, ATTEMPT_S_FAR)

    def adapt(self, now: float) -> None:
        """Allows later attempts twice the time of the current one, which has just succeeded."""
        took_s = now - self.started_at
        self.timeout_s = max(self._initial_s, min(2 * took_s, ATTEMPT_S_FAR))


# --- Links that other threads are using

CLOSE_ANYWAY_S: Final = 60.0
"""After this, a dropped connection is closed even if a stuck thread still uses it."""

CLOSE_POLL_S: Final = LAST_WRITE_S / 100
"""How often `close_soon` tries again."""


class WriteWatch:
    """Marks a link as broken when another thread's write makes no progress."""

    def __init__(self) -> None:
        self._link: Link | None = None
        """The link that another thread was last found writing to, if any."""
        self._written = 0
        """The link's count of writes, which has not changed since the time `_since`."""
        self._since = 0.0

    @property
    def stuck_at(self) -> float:
        """When the watched write counts as stuck; NEVER if none is watched."""
        if self._link is None:
            return NEVER
        return self._since + STUCK_S + self._link.slack_s

    def check(self, link: Link, now: float) -> None:
        """Notes that another thread is writing to `link`, and marks the link as broken if that write is stuck."""
        if link is not self._link or link.written != self._written:
            self._link = link
            self._written = link.written
            self._since = now
        elif now >= self.stuck_at:
            link.broken = link.broken or "a thread has not finished writing to the connection"

    def clear(self) -> None:
        """Stops watching."""
        self._link = None


class DroppedLinks:
    """Closes the links that are no longer needed, as soon as no other thread uses them."""

    def __init__(self) -> None:
        self._unclosed: list[tuple[float, Link]] = []
        """Each link that is still in use, with the time when it is closed anyway."""

    @property
    def links(self) -> list[Link]:
        """The links that are not closed yet."""
        return [link for _, link in self._unclosed]

    def close(self, link: Link, now: float) -> None:
        """Closes `link`, or leaves that to `close_due` if it is in use."""
        is_closed = link.close()
        if not is_closed:
            self._unclosed.append((now + CLOSE_ANYWAY_S, link))

    def close_due(self, now: float) -> None:
        """Closes the links that have become free, or have been in use for too long."""
        if not self._unclosed:
            return
        unclosed = []
        for close_at, link in self._unclosed:
            is_closed = link.close(at_once=now >= close_at)
            if not is_closed:
                unclosed.append((close_at, link))
        self._unclosed = unclosed


def close_soon(link: Link) -> None:
    """Closes the link, after giving a thread that still uses it a moment to return."""
    until = monotonic() + LAST_WRITE_S
    while not link.close():
        if monotonic() >= until:
            link.close(at_once=True)
            return
        sleep(CLOSE_POLL_S)


# --- Errors

REJECTIONS: Final = LimitExceeded | NotAllowed | NotAuthenticated | WrongGroup
"""The errors of a replica that was reached, and will not serve this client."""


class DialErrors:
    """Decides which error of connecting is shown to callers, which are logged, and when retrying is pointless.

    It covers the errors since the group last accepted a session. `finder` knows which server was dialed.
    """

    def __init__(self, finder: Finder) -> None:
        self.last: DThreadingError | None = None
        """The error that best explains why there is no connection, or None. Any thread may read it."""
        self._finder = finder
        self._route = finder.route
        self._logged_rejections: set[str] = set()

    def clear(self) -> None:
        """Forgets all errors, because the group has accepted the session."""
        self.last = None
        self._logged_rejections.clear()

    def note_dropped(self, why: str) -> None:
        """Records why a connection has failed, unless a rejection is on record, which explains more."""
        if not isinstance(self.last, REJECTIONS):
            self.last = GroupUnreachable(why)

    def log_rejection(self, error: DThreadingError, peer: str) -> None:
        """Logs each rejection only once, since the attempt repeats until the cause is fixed."""
        line = str(error)
        if peer not in line:
            line = f"{peer}: {line}"
        if line not in self._logged_rejections:
            self._logged_rejections.add(line)
            logger.warning("%s", line)

    def note(self, error: DThreadingError, session: ClientSession | None, cluster: str) -> None:
        """Records the error. If retrying is pointless, fails the calls that wait for a session to open.

        `session` is None if the client has none. `cluster` is the id of our group, or "" if it was never reached.
        """
        self.last = error
        if isinstance(error, REJECTIONS | ProtocolError):
            by_group = not self._may_be_another_program(error, cluster)
            is_final = self._route.note_refusal(self._finder.name, by_group=by_group)
            if is_final and session is not None:
                session.refuse(error)

    def _may_be_another_program(self, error: DThreadingError, cluster: str) -> bool:
        """Returns whether the rejection may come from another program at that address, and not from our group.

        A mismatched secret at the first contact means that our secret is wrong. But if the secret has worked before, or
        the address was unreachable a moment ago, another program may have taken the port.
        """
        if isinstance(error, NotAuthenticated):
            return bool(cluster) or self._route.was_unreachable(self._finder.name)
        if isinstance(error, WrongGroup):
            return bool(cluster)
        return isinstance(error, ProtocolError)


def connect_error(error: Exception, finder: Finder) -> DThreadingError:
    """Returns the error to report for an attempt that could not begin."""
    if isinstance(error, DThreadingError):
        return error
    cause = f"{type(error).__name__}: {error}"
    if isinstance(error, OSError) and error.strerror:
        cause = error.strerror
    if finder.hint and isinstance(error, FileNotFoundError | ConnectionRefusedError):
        cause = "no replica is running"  # the hint says why
    kind = BlockedByPatch if getattr(error, "errno", None) is None else GroupUnreachable
    return kind(f"connecting to {finder.name} failed: {cause}{finder.hint}")


def with_peer_name(error: DThreadingError, peer: str) -> DThreadingError:
    """Adds the peer's name to a ProtocolError that lacks it. Returns any other error unchanged."""
    if isinstance(error, ProtocolError) and peer not in str(error):
        return ProtocolError(f"{peer} does not answer like a dthreading replica: {error}")
    return error


# --- Reconnecting to the leader


class ReconnectToLeader:
    """One attempt to reach the leader over a second connection, while the first one stays in use.

    The session switches only after the other replica has completed the handshake, and has confirmed that it leads our
    group. Until then the session sends nothing on the new connection, so a failed attempt affects no call. The object
    belongs to the service thread.

    Args:
        finder: names the leader, and looks its address up.
        connect: creates a link from the endpoint and the identity that the finder returns.
        cluster: the id of the group of the first connection.
        attempt_s: how long the attempt may take.
        now: the current time. The attempt begins at once.

    """

    def __init__(
        self, finder: Finder, connect: Callable[..., Link], cluster: str, attempt_s: float, now: float
    ) -> None:
        # The leader's address, and how many earlier attempts to reach it have failed.
        self.server, self._failures = finder.route.begin_reconnect(now)
        self.link: Link | None = None
        """None while the leader's name is being looked up."""
        self.failure = ""
        """Why the attempt has failed. Empty while it may still succeed."""
        self.timer = AttemptTimer(attempt_s)
        self._finder = finder
        self._connect = connect
        self._cluster = cluster
        self.timer.start(now)
        self.tick(now)  # begins to connect

    @property
    def next_at(self) -> float:
        """When `tick` is due."""
        link = self.link
        if self.failure or (link is not None and link.welcome is not None):
            return 0.0  # at once, since the outcome is known
        if link is None:
            return self.timer.give_up_at
        return self.timer.deadline(link, failures=self._failures)

    def tick(self, now: float) -> Link | None:
        """Returns the connection if it is ready for the session, or else None. Sets `failure` if it never will be."""
        if self.link is None and not self.failure:
            self._dial(now)
        link = self.link
        if link is not None and link.broken is not None:
            self.failure = link.broken
        elif self._finder.route.leader != self.server:
            self.failure = "it is no longer the leader"
        elif link is not None and link.welcome is not None:
            if (link.welcome.cluster, link.welcome.leader) == (self._cluster, self.server):
                return link
            self.failure = "it does not lead this group"
        elif now >= self.next_at and not self.failure:
            self.failure = "it did not answer in time"
        return None

    def serve(self, events: int) -> None:
        """Handles poll events of `link`, which must exist. The next `tick` reports the outcome."""
        link = self.link
        assert link is not None
        if events & POLLOUT and link.wants_to_write:
            link.writable()
        has_input = events & ~POLLOUT  # data, a hang-up or an error
        if not has_input or link.broken is not None:
            return
        try:
            if link.read(receive=True):
                link.broken = "it is stopping"  # a replica sends nothing else before the session is announced
        except DThreadingError as error:
            link.broken = str(error)
            if isinstance(error, Relayed):
                self._finder.encrypt(self.server)  # the next attempt uses TLS, which makes a relay harmless

    def _dial(self, now: float) -> None:
        """Starts to connect, unless the leader's name is still being looked up."""
        try:
            destination = self._finder.endpoint_of(self.server, self._failures, now)
            if destination is not None:
                self.link = self._connect(*destination)
                self.timer.start(now)
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            self.failure = f"{type(error).__name__}: {error}"


# --- The dialer

_KEEP_NO_LOCKS: Final = 0
"""A `Recall` with this token tells the client to keep no locks on the connection."""


def _connect(endpoint: Endpoint, identity: Identity | None) -> Link:
    """Opens a plain or TLS connection, as the endpoint requires."""
    if not endpoint.encrypted:
        return Link(endpoint, identity)
    return SecureLink(endpoint, identity)


class Dialer:
    """The connection to the group. All methods belong to the service thread; `link` may be read by any.

    At most one of `link` and `_dialing` is set:

    state          set                        ends with
    disconnected   neither                    `_dial`
    connecting     `_dialing`                 `_on_welcome`
    redirected     `_dialing`, `reconnect`         `_check_reconnect`, which announces the session here or at the leader
    announced      `_dialing`, `_announced`   `_on_accepted`
    accepted       `link`, perhaps `reconnect`     `drop`, which may also end any earlier state

    Args:
        finder: says where to dial, and when.
        lease: the requested lease, in seconds.
        connect: creates a link from what the finder returns.
        new_nonce: returns an unused nonce for a session.

    """

    def __init__(
        self,
        finder: Finder,
        lease: float,
        *,
        connect: Callable[..., Link] | None = None,
        new_nonce: Callable[[], bytes] = fresh_nonce,
    ) -> None:
        self.recalled: set[int] = set()
        """Tokens of kept locks that the group has recalled, until the service thread has handled them."""
        self.link_without_keeping: Link | None = None
        """The latest connection whose replica would not see this process die, so that no lock is kept on it."""
        self.on_counts: Callable[[Link, ClientSession, bytes, int], None] | None = None
        """Called with the link, the session, and the path and token of a file of change counts: see `read_cache`."""
        self.open_marks: Callable[[bytes], Marker | None] = lambda _: None
        """Maps the file of marks for the session with that nonce. Only a client of the embedded group can."""
        self.link: Link | None = None
        """The connection on which the session is accepted."""
        self.reconnect: ReconnectToLeader | None = None
        """The attempt to reach the leader, beside the current connection."""
        self.cluster = ""
        """The id of the group, once a replica has reported it."""
        self.has_never_started = False
        """Whether calls have failed because the embedded group cannot start, and it has never answered."""
        self.transferred_at = -NEVER
        """When a replica last read from a full connection, or sent a part of a large answer. Any thread may read it."""
        self.outage_began_at = self.outage_ends_at = -NEVER
        """An outage ends with a connection, or a lease after one was last wanted. Any thread may read these."""
        self._lease_s = lease
        self._finder = finder
        self._route = finder.route
        self._connect = connect or _connect
        self._new_nonce = new_nonce
        self._dialing: Link | None = None
        """The connection of the current attempt. It becomes `link` when the session is accepted."""
        self._announced: ClientSession | None = None
        """The session that the current connection is for, from the end of the handshake on."""
        self._session_ids: set[int] = set()
        """The ids of all sessions so far."""
        self.sessions_before_restore: frozenset[int] = frozenset()
        """The ids of the sessions that were opened before the group was last restored from a backup."""
        self._timer = AttemptTimer.for_lease(lease)
        """Times the attempt. After acceptance, it gives the link time for a keepalive before it may be dropped."""
        self._two_way_transfer_at = -NEVER
        """When a part of an answer last arrived while uploads were waiting."""
        self._replica_has_leader = True
        """Whether the replica of `link` has a leader, as far as it has reported."""
        self._check_peer_at = NEVER
        """When to check whether the peer's machine is alive."""
        self._next_reconnect_at = NEVER
        """When to try the leader again after a failure. An idle client would otherwise wait for its keepalive."""
        self._probes = ProbeBudget(lease)
        self._write_watch = WriteWatch()
        self._dropped = DroppedLinks()
        self._errors = DialErrors(finder)

    @property
    def last_error(self) -> DThreadingError | None:
        """Why there is no connection, as far as is known."""
        return self._errors.last

    @last_error.setter
    def last_error(self, error: DThreadingError | None) -> None:
        self._errors.last = error

    @property
    def current(self) -> Link | None:
        """The connection in use, or the one that is being made."""
        if self.link is not None:
            return self.link
        return self._dialing

    def next_at(self, session: ClientSession | None) -> float:
        """Returns when `tick` is next due."""
        due = min(
            self._connection_due(session), self._check_peer_at, self._next_reconnect_at, self._write_watch.stuck_at
        )
        if self.reconnect is not None:
            due = min(due, self.reconnect.next_at)
        return due

    def _connection_due(self, session: ClientSession | None) -> float:
        """Returns when the current connection is given up, or the next one is dialed."""
        if self._dialing is not None:
            if self.reconnect is None:
                return self._dial_deadline(self._dialing)
            return NEVER  # the attempt waits for the reconnect, which has its own timer
        if session is None:
            return NEVER
        if self.link is not None and session.state is State.JEOPARDY:
            return self._jeopardy_deadline()
        if self.link is None and not session.over:
            return self._finder.dial_at()
        return NEVER

    def _jeopardy_deadline(self) -> float:
        """Returns when to give up the connection of a session in jeopardy, whose keepalives have not been answered.

        Transfers in both directions delay a keepalive, but on a new connection it would follow all uploads. So they
        keep the connection, unless its replica has no leader and thus cannot renew the lease.
        """
        if not self._replica_has_leader:
            return self._timer.give_up_at
        return max(self._timer.give_up_at, self._two_way_transfer_at + self._timer.timeout_s)

    def _dial_deadline(self, link: Link) -> float:
        return self._timer.deadline(link, failures=self._route.rounds)

    def postpone(self, seconds: float) -> None:
        """Extends the timeouts by `seconds`, during which this thread was unable to run."""
        self._timer.postpone(seconds)
        if self.reconnect is not None:
            self.reconnect.timer.postpone(seconds)

    def restart_timeout(self, now: float) -> None:
        """Restarts the timeout, because the delay so far was caused by this process and not by the replica."""
        self._timer.extend(now)

    def tick(self, session: ClientSession | None, now: float) -> None:
        """Drops a connection that is no longer useful, and dials if a session needs one."""
        link = self.current
        if link is not None:
            self._check_link(link, session, now)
        self._dropped.close_due(now)
        if self.link is None and session is not None and not session.over:  # `_check_link` may have dropped the link
            if now > self.outage_ends_at:
                self.outage_began_at = now
            self.outage_ends_at = now + self._lease_s
            if self._dialing is None and now >= self._finder.dial_at():
                self._dial(session, now)
        self._schedule_peer_check(session, now)
        self._next_reconnect_at = self._route.next_reconnect_at(now) or NEVER

    def _schedule_peer_check(self, session: ClientSession | None, now: float) -> None:
        if self.link is None or not self.link.watched:
            self._check_peer_at = NEVER
        elif session is not None and session.count_in_use():  # calls are in flight, so check more often
            self._check_peer_at = now + sockets.SILENCE_POLL_S
        else:
            self._check_peer_at = now + sockets.PROBE_S

    def serve(self, session: ClientSession | None, events: int, clock: Callable[[], float]) -> bool:
        """Handles poll events of the connection. Returns True if only replies came, so that no `tick` is needed."""
        link = self.current
        if link is None:
            return False
        if events & POLLOUT and link.wants_to_write:
            if link is self.link and session is not None:
                self._note_upload(session, clock())
            link.writable()
        if not events & ~POLLOUT or link.broken is not None:  # no data, hang-up or error is left to handle
            return False
        if not link.role.with_service:  # POLLIN was not requested, so this is a hang-up or an error
            link.broken = f"the connection to {link.name} has ended"
            return False
        only_replies = self._receive(link, session, clock, from_socket=True)
        return only_replies and events == POLLIN

    def _note_upload(self, session: ClientSession, now: float) -> None:
        """Records that the replica is reading a backlog. It owes no answer to a keepalive that it has not got."""
        self.transferred_at = now
        if session.is_keepalive_queued and not self._may_be_cut_off(session, now):
            self.restart_timeout(now)

    def _may_be_cut_off(self, session: ClientSession, now: float) -> bool:
        """Returns whether a replica without a leader has left a keepalive unanswered during a download.

        Its `MoveOn` would wait behind the answers. In other cases an upload goes on, since an election may end soon.
        """
        is_downloading = now < self._two_way_transfer_at + self._timer.timeout_s
        return not self._replica_has_leader and is_downloading and session.is_keepalive_in_flight

    def catch_up(self, session: ClientSession | None, clock: Callable[[], float]) -> None:
        """Handles the frames that callers have read and left in the inbox."""
        link = self.link
        if link is not None and link.broken is None and (link.inbox or link.is_corrupt):
            link.catching_up = True
            try:
                self._receive(link, session, clock, from_socket=False)
            finally:
                link.catching_up = False

    def _receive(
        self, link: Link, session: ClientSession | None, clock: Callable[[], float], *, from_socket: bool
    ) -> bool:
        """Dispatches the messages in the inbox, after reading more if `from_socket`.

        Returns whether they were all replies, on the connection in use, and that connection needs no further care.
        """
        try:
            messages = link.read(receive=from_socket)
        except DThreadingError as error:
            self._on_rejected(link, session, with_peer_name(error, link.name))
            return False
        now = clock()
        if not messages and link is self.link and link.broken is None:
            self.transferred_at = now
            if link.unsent:
                self._two_way_transfer_at = now
        if link is self._dialing and self._is_newly_welcomed(link):
            self._on_welcome(link, session, now)
        only_replies = link is self.link
        try:
            for message in messages:
                if type(message) is wire.Reply and session is not None:
                    session.step(message, now)
                elif type(message) is wire.Probe and session is not None and session.ready:
                    only_replies = False
                    link.outbox.append(self._probes.answer(message, session, clock))
                else:
                    only_replies = False
                    self._dispatch(link, session, message, now)
        except ProtocolError as error:
            self._on_rejected(link, session, error)
        if session is None:
            return False
        if link is self._dialing and session.ready:
            self._on_accepted(link, session, now)
        if link.broken is not None:
            return False
        return only_replies and not link.unsent and not session.over

    def _is_newly_welcomed(self, link: Link) -> bool:
        """Whether the handshake is done, and has not led to an announcement or a reconnect to the leader yet."""
        return link.welcome is not None and self._announced is None and self.reconnect is None

    def flush(self, clock: Callable[[], float]) -> None:
        """Writes the outbox. If another thread is writing, watches that it does not get stuck."""
        link = self.current
        if link is None or link.flush():
            self._write_watch.clear()
        else:
            self._write_watch.check(link, clock())

    def drop(self, session: ClientSession | None, now: float, why: str, *, failed: bool = True) -> None:
        """Drops the current connection. With `failed`, this counts as a failure of its replica."""
        link = self.current
        if link is None:
            return
        logger.debug("the connection to %s ended: %s", link.name, why)
        was_used = self.link is not None
        self.link = None
        self._dialing = None
        self._write_watch.clear()
        self._end_reconnect()
        if session is not None:
            session.disconnected()
        if failed:
            self._errors.note_dropped(why)
        self._dropped.close(link, now)
        if was_used:
            self._route.lost(now)
        if failed:
            self._report_failure(session, now)

    def close(self, *, forked: bool = False) -> None:
        """Closes every descriptor.

        `forked` says that this is a forked child, whose parent still uses the connections.
        """
        self._end_reconnect()
        for link in (self.link, self._dialing, *self._dropped.links):
            if link is None:
                continue
            if forked:
                link.close(at_once=True)
            else:
                close_soon(link)
        self.link = None
        self._dialing = None

    def _check_link(self, link: Link, session: ClientSession | None, now: float) -> None:
        """Drops `link` if it is broken, silent or no longer needed. Otherwise advances a reconnect to the leader."""
        if session is None or session.over:
            link.flush_last()
            self.drop(session, now, "its session is over", failed=False)
        elif link.broken is not None:
            self.drop(session, now, link.broken)
        elif link is self._dialing and self.reconnect is not None:
            self._check_reconnect(self.reconnect, link, session, now)
        elif link.welcome is not None and session is not self._announced:
            # A call has already created the next session, and this connection would never send its Open.
            link.flush_last()
            self.drop(session, now, "its session was over", failed=False)
        elif link is self._dialing:
            if now >= self._dial_deadline(link):
                self._time_out(link, session, now)
        elif link.watched and sockets.is_silent(link.socket):
            self.drop(session, now, f"the host of {link.name} has stopped responding")
        elif session.state is State.JEOPARDY and now >= self._jeopardy_deadline():
            self.drop(session, now, f"{link.name} has acknowledged no keepalive for half a lease")
        elif session.is_leaving:
            self._end_reconnect()  # its last messages are for this connection
        elif session.in_doubt(now):
            self._end_reconnect()  # answers that came during a pause may be unread on this connection
        elif link.unsent or has_backlog(link.outbox):
            self._end_reconnect()  # the uploads would be resent, and no keepalive overtakes those
        else:
            self._begin_reconnect_if_due(link, now)
            if self.reconnect is not None:
                self._check_reconnect(self.reconnect, link, session, now)
                if self.link is link:  # a failed reconnect may have outlasted the pause before the next
                    self._begin_reconnect_if_due(link, now)

    def _time_out(self, link: Link, session: ClientSession, now: float) -> None:
        """Ends an attempt that took too long, and allows the next one more time if the replica may just be slow."""
        waited_s = self._dial_deadline(link) - self._timer.started_at
        # A replica that has welcomed us may only lack a leader. Then the others must be tried before the lease ends.
        has_tried_all = self._route.rounds > 0
        if link.watched and (link.welcome is None or has_tried_all):
            self._timer.double()
        self.drop(session, now, f"{link.name} did not answer within {waited_s:.3g} s")

    def _begin_reconnect_if_due(self, link: Link, now: float) -> None:
        if self.reconnect is None and self._route.should_reconnect(self._finder.name, link.peer, now):
            assert link.welcome is not None
            self.reconnect = ReconnectToLeader(
                self._finder, self._connect, link.welcome.cluster, self._timer.timeout_s, now
            )

    def _check_reconnect(self, reconnect: ReconnectToLeader, link: Link, session: ClientSession, now: float) -> None:
        """Replaces `link` with the connection to the leader once that is ready, or ends a reconnect that has failed.

        After either outcome the session is announced on the remaining connection, unless it is accepted there already.
        """
        remaining = link
        leader_link = reconnect.tick(now)
        if leader_link is not None:
            self.reconnect = None
            self.drop(session, now, "moving to the leader", failed=False)
            self._finder.name = reconnect.server
            self._dialing = leader_link
            self._route.dialed(reconnect.server)
            remaining = leader_link
        elif reconnect.failure:
            logger.debug("staying at %s, away from the leader %s: %s", link.name, reconnect.server, reconnect.failure)
            self._end_reconnect()
        if remaining is self._dialing and self.reconnect is None:
            self._timer.start(now)
            self._announce(remaining, session, now)

    def _end_reconnect(self) -> None:
        reconnect, self.reconnect = self.reconnect, None
        if reconnect is not None and reconnect.link is not None:
            reconnect.link.close(at_once=True)  # no other thread knows it

    def _dispatch(self, link: Link, session: ClientSession | None, message: wire.Message, now: float) -> None:
        """Handles a message about the connection or the process, and passes any other to the session."""
        match message:
            case wire.Leader(address=address):
                self._route.set_leader(address)
                self._replica_has_leader = bool(address)
            case wire.Servers(addresses=addresses):
                self._route.set_members(addresses)
            case wire.MoveOn(reason=reason):
                link.broken = f"{link.name} has asked its clients to connect to another replica: {reason}"
            case wire.Recall(token=token) if token == _KEEP_NO_LOCKS:
                self.link_without_keeping = link
            case wire.Recall(token=token):
                self.recalled.add(token)
            case wire.QueryAnswer(number=wire.NOTICE, value=str(text)):
                process_logger.report(text)
                if text.startswith(wire.DISK_FAILURE):
                    self._finder.disk_failed(text, now)
            case wire.QueryAnswer(number=shared_memory.OFFER, value=(bytes(path), int(token))):
                if self.on_counts is not None and session is not None:
                    self.on_counts(link, session, path, token)
            case wire.QueryAnswer(number=number, value=bytes(nonce)) if number == PROMISE and session is not None:
                session.on_promise(nonce, self.open_marks)
            case wire.StackRequest():
                link.outbox.append(frame(encode(locate(message))))
            case wire.Deadlocked() if session is not None and session.id == message.session:
                deadlock_reports.report(message, session)
            case wire.Opened() if session is not None and self._reuses_id(message, session):
                # Close that session unused. The next connection asks for another.
                session.opening.discard_nonce()
                link.outbox.append(frame(encode(wire.Close(message.session))))
                link.flush_last()
                link.broken = f"{link.name} has assigned the id of an earlier session to the new one"
            case _ if session is not None:
                session.step(message, now)

    def _reuses_id(self, opened: wire.Opened, session: ClientSession) -> bool:
        """Returns whether the new session was given the id of one of this client's former sessions.

        A restored group reuses the ids that were assigned after its backup. Under such an id, the locks that this
        process has lost would look valid again.
        """
        return not session.id and opened.nonce == session.opening.nonce and opened.session in self._session_ids

    def _dial(self, session: ClientSession, now: float) -> None:
        """Begins an attempt at the next replica, if its address is known yet."""
        try:
            destination = self._finder.next(now)
            if destination is None:
                return
            self._announced = None
            self._timer.start(now)
            self._dialing = self._connect(*destination)
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            self._errors.note(connect_error(error, self._finder), session, self.cluster)
            self._report_failure(session, now)

    def _report_failure(self, session: ClientSession | None, now: float) -> None:
        """Reports a failed attempt to the finder. If the finder gives up, the waiting calls get its error."""
        try:
            self._finder.failed(now)
        except DThreadingError as error:
            self._errors.note(error, session, self.cluster)
            if session is not None:
                session.forget_promise()
                self.has_never_started = not self.cluster
                session.refuse(error)

    def _on_welcome(self, link: Link, session: ClientSession | None, now: float) -> None:
        """Checks that the replica is in our group, notes the members and the leader, and announces the session."""
        assert link.welcome is not None
        cluster = link.welcome.cluster
        if cluster and cluster != self.cluster:
            may_continue = self._on_new_group(link, link.welcome, session, now)
            if not may_continue:
                return
        if cluster or not self.cluster:  # a replica that has lost its disk knows no members
            self._route.set_members(link.welcome.servers)
        self._route.set_leader(link.welcome.leader)
        # A session that is opened at a follower would have to reconnect at once, so try the leader first. After a
        # failed attempt there is no time for that.
        if self._route.is_first_attempt:
            self._begin_reconnect_if_due(link, now)
            if self.reconnect is not None:
                return
        if session is not None and not session.over:
            self._announce(link, session, now)

    def _on_new_group(self, link: Link, welcome: wire.Welcome, session: ClientSession | None, now: float) -> bool:
        """Handles the first contact, a group restored from ours, or a foreign one. Returns whether to keep `link`."""
        if self.cluster and not descends(welcome.cluster, self.cluster):
            why = (
                f"{link.name} belongs to the group {welcome.cluster}, this process to {self.cluster}. If the group"
                " was replaced, as by a second restore, restart this program"
            )
            self._on_rejected(link, session, WrongGroup(why))
            return False
        if self._finder.start_group_check(welcome, now):
            self.drop(
                session, now, "the client first checks that the other servers belong to the same group", failed=False
            )
            return False
        if self.cluster:
            self._switch_to_restored_group(welcome.cluster, session)
        return True

    def _announce(self, link: Link, session: ClientSession, now: float) -> None:
        self._announced = session
        knows_new_fields = bool(link.release) and not link.release.startswith("0.15.")
        session.connected(
            link.outbox, self._new_nonce(), now, shows_fence=bool(link.release), knows_new_fields=knows_new_fields
        )
        link.flush()

    def _on_accepted(self, link: Link, session: ClientSession, now: float) -> None:
        """Records the ids of the accepted session and of its group, and starts to use the dialed link."""
        self._session_ids.add(session.id)
        if not self.cluster and link.welcome is not None:
            self.cluster = link.welcome.cluster
        if link.broken is not None:  # the session goes on, and is resumed on the next link
            return
        self._finder.succeeded()
        self.has_never_started = False
        self._errors.clear()
        self.outage_ends_at = -NEVER
        self._replica_has_leader = True
        self._dialing = None
        if link.watched:
            self._timer.adapt(now)
        self._timer.start(now)  # a session that arrives in jeopardy gets time for a keepalive
        # From here on any thread may write to it.
        self.link = link

    def _switch_to_restored_group(self, cluster: str, session: ClientSession | None) -> None:
        """Switches to a group restored from ours. It may lack acknowledged calls, so the session ends."""
        logger.warning("the group %s was restored as %s, which this process uses from now on", self.cluster, cluster)
        self.cluster = cluster
        self.sessions_before_restore = frozenset(self._session_ids)
        if session is not None and session.id:
            session.end_after_restore()

    def _on_rejected(self, link: Link, session: ClientSession | None, error: DThreadingError) -> None:
        """Handles a rejection, or a peer that does not speak our protocol."""
        link.broken = str(error)
        if isinstance(error, Relayed) and not link.encrypted:
            self._finder.encrypt(self._finder.name)  # the next attempt uses TLS, which makes a relay harmless
            return
        is_about_session = session is self._announced and isinstance(error, NotAllowed | WrongGroup)
        if session is not None and is_about_session:
            had_former = session.opening.forget_former()
            if had_former:
                return  # only the previous session was refused, and the next attempt leaves it out
        if session is not None and not isinstance(error, ProtocolError):
            session.forget_promise()
        if session is None or not session.is_optional:
            self._errors.log_rejection(error, link.name)
        if isinstance(error, ProtocolError) and link.welcome is not None:
            return  # the peer is a replica of ours, so reconnecting may help
        self._errors.note(error, session, self.cluster)
