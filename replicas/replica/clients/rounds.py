# SPDX-License-Identifier: Apache-2.0
"""Decides when a leader proposes its queued commands, so that as many as possible share one sync.

A *round* is one iteration of a replica's loop with one sync. It costs every replica as much as several commands do. So
`RoundScheduler` holds commands back briefly, for one of two reasons:

- More commands are about to come (`Gathering`).
- Nobody is waiting for the answers (`held_commands.py`). That is true of a release that was answered early, of an
  acquire that would only join a wait queue, and of a worker's calls at an empty queue.

After a round, the followers that have clients must learn at once which entries are chosen. `ClientLocations` knows
which followers those are.
"""

from collections import Counter, deque
from typing import Final, NamedTuple

from dthreading.wire.messages import Call, Reply, Status, ToClient
from replicas.machine.core import Effects, Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientLink, ClientTable
from replicas.replica.clients.held_commands import EARLY_MAX, HOLD_MS, WORKER_OPERATIONS, EarlyReleases, IdleGets
from replicas.replica.context import ReplicaContext
from replicas.replica.leases.leader_tasks import PendingKeepalive

CALLS_MIN: Final = 5
"""With fewer calls under way, no command waits."""

ROUND_MS: Final = 5
"""No command waits beyond this time after the last round began, so none waits after a round that took longer."""


class Gathering:
    """Lets a busy leader wait for the callers that it has just answered, so that their next commands share one round.

    Callers that are answered together tend to call again together, but the first of them would otherwise get a round of
    its own. The next round begins when `wanted` commands are queued, or at `until_ms`. `RoundScheduler` reads both, and
    sets `until_ms` to `ROUND_MS` after the start of each round.
    """

    def __init__(self) -> None:
        self.wanted = 0
        self.until_ms = 0

    def answered(self, replies: list[tuple[int, ToClient]], applied: int, unanswered: int) -> None:
        """Sets `wanted` after a round: three quarters of the calls that were just answered or are still `unanswered`.

        `replies` are (connection, message) pairs. The leader does not wait if all go to one connection. At most one
        reply counts for each entry that was `applied`, because a single caller may have woken many waiters.
        """
        calls = min(len(replies), applied) + unanswered
        if calls >= CALLS_MIN and len(dict(replies)) > 1:  # the dict has one key for each connection
            self.wanted = calls * 3 // 4
        else:
            self.wanted = 0

    def flush(self) -> None:
        """Lets the queued commands be proposed in the next iteration."""
        self.wanted = 0


_ANY_FOLLOWER: Final = 0
"""Stands for a follower that is not known yet. No replica has this id."""


class _Location(NamedTuple):
    """The follower to which a session's client is connected."""

    follower: int
    beat: int
    """The number of the keepalive that came through that follower; 0 if none has come."""


_NOT_HERE: Final = _Location(_ANY_FOLLOWER, beat=0)


class ClientLocations:
    """Tells a leader which followers have clients, and so must learn at once of each entry that is chosen.

    A follower can answer its clients only from entries that it knows to be chosen. Any entry may end a client's wait,
    whoever has caused it. But a message for each commit is wasted on a follower without clients, which learns of it
    with the next entry or heartbeat.

    The log shows that a client has connected to another replica, but not to which. So all followers count until the
    client's keepalive, which it sends at once, arrives through one of them. Nothing here is needed for safety: a wrong
    location costs messages or time, until the client's next keepalive corrects it.

    Only a leader that has applied its own LEADS entry updates this record.
    """

    def __init__(self, paxos: Consensus, clients: ClientTable) -> None:
        self._paxos = paxos
        self._clients = clients
        self._by_session: dict[int, _Location] = {}
        self._counts: Counter[int] = Counter()  # of the sessions in `_by_session`, by follower
        self.followers: tuple[int, ...] = ()
        """The followers that may have clients. `RoundScheduler` informs them of each round."""

    def start_leading(self, machine: Machine) -> None:
        """Begins with the sessions that earlier leaders have left."""
        for session in machine.sessions:
            self._locate_by_connection(session, machine)
        self._update_followers()

    def stop_leading(self) -> None:
        """Forgets all locations, since only a leader gets the keepalives that keep them current."""
        self._by_session.clear()
        self._counts.clear()
        self.followers = ()

    def on_applied(self, effects: Effects, machine: Machine) -> None:
        """Notes the sessions that an entry has opened, resumed or ended. `ClientTable` must be up to date."""
        for session, _ in effects.opened:
            self._locate_by_connection(session, machine)
        for session in effects.resumed:
            self._locate_by_connection(session, machine)
        for session in effects.ended:
            self._set(session, None)
        self._update_followers()

    def on_keepalive(self, keepalive: PendingKeepalive, machine: Machine) -> None:
        """Notes the replica through which a keepalive has come. Its source is None if that is this replica."""
        source, session, beat, _ = keepalive
        known = self._by_session.get(session)
        if source is None and known is None:
            return  # the usual case: the client is still here
        is_outdated = known is not None and beat < known.beat  # it was delayed on a connection that the client has left
        if is_outdated or session not in machine.sessions:
            return
        self._set(session, None if source is None else _Location(source, beat))
        self._update_followers()

    def _locate_by_connection(self, session: int, machine: Machine) -> None:
        """Records whether the session's client is at this replica.

        An open connection does not prove that, since a client that was cut off has left it open. So the epochs are
        compared.
        """
        is_here = self._clients.bound_epoch(session) == machine.sessions[session].epoch
        self._set(session, None if is_here else _NOT_HERE)

    def _set(self, session: int, location: _Location | None) -> None:
        """Records where the session's client is. None: at this replica, or the session has ended."""
        former = self._by_session.pop(session, None)
        if former is not None:
            self._counts[former.follower] -= 1
        if location is not None:
            self._by_session[session] = location
            self._counts[location.follower] += 1

    def _update_followers(self) -> None:
        """Derives `followers` from the counts. A follower that is added is also informed of the entries in flight."""
        paxos = self._paxos
        followers = [member for member in paxos.configuration.ids if member != paxos.replica]
        if not self._counts[_ANY_FOLLOWER]:
            followers = [follower for follower in followers if self._counts[follower]]
        for follower in followers:
            if follower not in self.followers:
                paxos.inform(follower)
        self.followers = tuple(followers)


_PARKED: Final = int(Status.PARKED)
"""The status of an early answer: the call stays under way until the log has it."""


class RoundScheduler:
    """Passes the commands in `queued` to consensus when they are due. The replica appends to that deque.

    A worker's get at an empty queue is held back for up to `get_hold_ms`.
    """

    def __init__(
        self, context: ReplicaContext, queued: deque[bytes], locations: ClientLocations, get_hold_ms: int
    ) -> None:
        self._context = context
        self._queued = queued
        self._locations = locations
        self.releases = EarlyReleases()
        self._idle_gets = IdleGets(context.paxos, queued, self.releases, get_hold_ms)
        self.gathering = Gathering()
        self.is_holding = False
        """Whether the queued commands wait for others."""
        self.to_inform: set[int] = set()
        """The followers whose forwarded commands are queued; the replica adds them.

        They are told at once when the commands are chosen, even if they have no sessions: an operator may be waiting,
        or a client whose session is not open yet.
        """

    def answer_early(self, connection: int, link: ClientLink, call: Call, body: bytes) -> None:
        """If the call that was just queued is a release that will succeed, answers it now, and holds it back.

        The caller has checked that the client accepts such an answer. `body` is the encoded call.
        """
        context = self._context
        if context.leadership is None or not context.leadership.serves(call.session):
            return  # the state may be out of date, or the session is about to expire
        prediction = None if link.pending > EARLY_MAX else context.machine.predict_answer(call)
        if prediction is None:
            return
        released, answer = prediction
        if context.shell.applies_before_sync and any(released.queues):
            return  # it is proposed at once for its waiters, so the final answer leaves just as soon
        self.releases.hold(released, context.now_ms + HOLD_MS)
        self.releases.last = body
        context.output.to_clients.append((connection, Reply(call.call_slot, call.number, _PARKED, answer)))

    def hold_if_idle(self, link: ClientLink, call: Call) -> None:
        """Holds back the call that was just queued, if applying it would let no caller go on."""
        context = self._context
        if call.operation in WORKER_OPERATIONS:
            self._idle_gets.on_queued(call, link.task_ends, context.machine, context.now_ms)
        elif len(self._queued) == len(self.releases.held) + 1 and context.machine.would_park(call):
            # All that is queued before this call is held back, and it would only wait, so it is held back too.
            self.releases.hold(call, context.now_ms + HOLD_MS)

    def due_ms(self) -> int:
        """When the queued commands are to be proposed."""
        now_ms = self._context.now_ms
        if len(self._queued) < self.gathering.wanted and now_ms < self.gathering.until_ms:
            return self.gathering.until_ms
        if self.releases.held:
            return self.releases.due_ms(len(self._queued), self._context.machine, now_ms)
        return now_ms

    def flush(self) -> None:
        """Ends both kinds of waiting, so that the queued commands are proposed in the next iteration."""
        self.releases.flush()
        self.gathering.flush()

    def propose(self) -> None:
        """Proposes the queued commands if they are due, unless they need an upgrade of the machine version first."""
        context = self._context
        self.is_holding = self.due_ms() > context.now_ms
        if self.releases.held and not self.is_holding:
            self.releases.flush()
        if context.upgrading.holds_back:
            context.upgrading.advance(context.machine, context.output)
        elif not self.is_holding:
            self.gathering.until_ms = context.now_ms + ROUND_MS
            context.paxos.propose_all(self._queued)
        if self._locations.followers:
            self.to_inform.update(self._locations.followers)
        if self.to_inform:
            for follower in self.to_inform:
                context.paxos.inform(follower)
            self.to_inform.clear()
