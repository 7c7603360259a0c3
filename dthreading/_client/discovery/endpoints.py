# SPDX-License-Identifier: Apache-2.0
"""Tells the dialer which replica to connect to next, and when.

`Finder` is the interface. It combines three parts, each with a class of its own:

- `Route` chooses among the servers, with a preference for the leader and with pauses after failures.
- `NameLookups` looks their names up in the background.
- `GroupCheck` checks that all configured servers belong to one group.

`Finder` also has the embedded group started, if that is the one in use. Nothing here may block, since the caller is the
thread that keeps the lease alive.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from dthreading._client.discovery import embedded, embedded_start, resolve
from dthreading._client.discovery.admin_client import fetch_welcome
from dthreading._client.discovery.credentials import Destination, with_credentials
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.process.logger import in_background
from dthreading._client.settings.config import Settings
from dthreading._system import unpatched
from dthreading._system.os_calls import NEVER, BlockedByPatch, run_in_thread
from dthreading.errors import DThreadingError, GroupUnreachable, WrongGroup
from dthreading.wire.identifiers import descends
from dthreading.wire.messages import Welcome

# --- Looking names up

REFRESH_S_MIN: Final = 10.0
"""The shortest interval between lookups of a group's name while connected: a record's TTL may be tiny."""

REFRESH_S: Final = 60.0
"""The interval if there is no TTL, and after a failed lookup."""

type _LookupResult = list[Endpoint] | DThreadingError


class NameLookups:
    """Runs DNS lookups, each in a thread of its own, since one may block for seconds.

    A lookup is *pending* from its start until its result is taken. The class also schedules the next lookup of each
    name that stands for a whole group.

    Args:
        group_names: the names whose lookups are repeated.
        wake: called from a lookup's thread when it has ended.

    """

    def __init__(self, group_names: Iterable[str], wake: Callable[[], None]) -> None:
        self._wake = wake
        self._pending: dict[str, deque[_LookupResult]] = {}
        """By name, a deque that is empty while the lookup runs. Appending the result to it takes no lock."""
        self._refresh_at = dict.fromkeys(group_names, 0.0)
        """When to look up each group's name again."""
        self._hosts: dict[str, str] = {}
        """The host name of each address that was found."""
        self._last_known: dict[str, list[Endpoint]] = {}
        """By name, the result of the last lookup that succeeded. The lookups' threads write it."""
        self._prefetching: set[str] = set()
        self.overdue: set[str] = set()
        """The names whose pending lookup the caller has waited for in vain."""

    def last_known(self, name: str) -> list[Endpoint]:
        """Returns the endpoints that the name last resolved to, or an empty list if it never did."""
        return self._last_known.get(name, [])

    def prefetch(self, name: str) -> None:
        """Looks up a name only for `last_known`, if that is possible in the background."""
        if name in self._prefetching or name in self._pending or not unpatched.main_thread().is_alive():
            return
        self._prefetching.add(name)
        try:
            run_in_thread(self._prefetch, name)
        except RuntimeError:
            self._prefetching.discard(name)

    def has_result(self, name: str) -> bool:
        """Returns whether a pending lookup of that name has finished."""
        return bool(self._pending.get(name))

    def start(self, name: str) -> None:
        """Starts a lookup of that name, unless one is pending. Raises GroupUnreachable if no thread can be started."""
        if name in self._pending:
            return
        result: deque[_LookupResult] = deque()
        try:
            run_in_thread(self._resolve, name, result)
        except RuntimeError as error:
            raise GroupUnreachable(f"looking up {name} failed: {error}") from None
        self._pending[name] = result

    def take_endpoints(self, name: str, now: float) -> list[Endpoint]:
        """Returns the endpoints that a lookup has found, or raises its error. `has_result(name)` must be true.

        For a group's name, this also schedules the next lookup.
        """
        result = self._pending.pop(name).popleft()
        self.overdue.discard(name)
        if name in self._refresh_at:
            self._refresh_at[name] = now + _refresh_interval_s(result)
        if isinstance(result, DThreadingError):
            raise result
        self._note_hosts(result)
        return result

    def fall_back(self, name: str, error: DThreadingError) -> list[Endpoint]:
        """Returns the last known endpoints of a name whose lookup has failed. Raises `error` if there are none."""
        endpoints = self.last_known(name)
        if not endpoints:
            raise error
        self._note_hosts(endpoints)
        return endpoints

    def _note_hosts(self, endpoints: list[Endpoint]) -> None:
        self._hosts.update({endpoint.name: endpoint.host for endpoint in endpoints})

    def host_of(self, endpoint: Endpoint) -> str:
        """Returns the name that the endpoint's certificate must have: the host that resolved to it, or else its own
        host.
        """
        return self._hosts.get(endpoint.name, endpoint.host)

    def make_refreshes_due(self, now: float) -> None:
        """Makes the lookups of all groups' names due, even if their records have not expired."""
        self._refresh_at = dict.fromkeys(self._refresh_at, now)

    def refresh_if_due(self, group_name: str, now: float) -> None:
        """Starts the lookup of a group's name if it is due. If no thread can be started, it is postponed."""
        if now >= self._refresh_at[group_name]:
            try:
                self.start(group_name)
            except GroupUnreachable:
                self._refresh_at[group_name] = now + REFRESH_S

    def next_refresh_at(self) -> float:
        """Returns when the next lookup of a group's name is due."""
        # The time of a pending lookup may be in the past, and would make the caller spin.
        times = [at for name, at in self._refresh_at.items() if name not in self._pending]
        return min(times, default=NEVER)

    def _prefetch(self, name: str) -> None:
        with contextlib.suppress(Exception):  # the lookup for a dial reports the error
            self._last_known[name] = resolve.endpoints(name)
        self._prefetching.discard(name)

    def _resolve(self, name: str, result: deque[_LookupResult]) -> None:
        try:
            with in_background():  # a log handler may wait for the group, and so for this lookup
                self._last_known[name] = endpoints = resolve.endpoints(name)
            result.append(endpoints)
        except DThreadingError as error:
            result.append(error)
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            result.append(BlockedByPatch(f"looking up {name} failed: {error}"))
        self._wake()


def _refresh_interval_s(result: _LookupResult) -> float:
    """Returns how long to wait before a group's name is looked up again."""
    if isinstance(result, DThreadingError):
        return REFRESH_S
    ttl_s = min(endpoint.ttl_s for endpoint in result)
    if not ttl_s:  # only SRV records supply one
        return REFRESH_S
    return max(ttl_s, REFRESH_S_MIN)


# --- Checking that the servers are one group

ANSWER_S: Final = 1.0
"""How long a server may take to name its group. A dead one never answers, and must not delay us for long."""


class GroupCheck:
    """Checks that all configured servers belong to one group, by asking them and comparing the answers.

    Without this check, each program would take its locks from whichever server answered first, and two could hold the
    same lock.

    The first replica that is reached names the members of its group. Any configured server that is not among them (it
    was replaced, has another name, was started without `--cluster`, or is somebody else's) is asked for its group
    before the first session is opened. That costs a round trip or two, and only if the configured list differs from the
    members.

    The same check, which then includes the former members, runs before a process follows its group to one that was
    restored from it: a copy of a live group must not draw that group's clients away.

    Args:
        settings: the servers and the credentials.
        wake: called from another thread when a server has answered.

    """

    def __init__(self, settings: Settings, wake: Callable[[], None]) -> None:
        self._settings = settings
        self._wake = wake
        self._first: tuple[str, Welcome] | None = None
        """The server that has started the current check, and its `Welcome`; None between checks."""
        self._asked: set[str] = set()
        """The servers asked since `forget`. They outlast a check, so that the dial after it does not start another."""
        self._answers: dict[str, Welcome | None] = {}
        """By server, for those of `_asked` that are no longer awaited. None: it did not answer, or is no replica."""
        self.until = 0.0
        """The deadline for the answers."""

    @property
    def is_waiting(self) -> bool:
        """Whether some servers have not answered yet."""
        return len(self._answers) < len(self._asked)

    def start(self, server: str, welcome: Welcome, former_members: tuple[str, ...], now: float) -> bool:
        """Begins to ask the configured servers and former members that the `welcome` of `server` does not list.

        Returns whether there are any. If so, call `finish` once `is_waiting` is false or the time `until` has come.
        """
        known = (*self._settings.servers, *former_members)
        others = _not_among(known, members=(server, *welcome.servers)) - self._asked
        if not welcome.servers:  # the replica has no list of members to compare with
            return False
        if not others:
            return False
        self._first = server, welcome
        self._answers[server] = welcome
        self._asked |= {server, *others}
        self.until = now + ANSWER_S
        for other in others:
            try:
                run_in_thread(self._ask, other, self._answers)
            except RuntimeError:  # too many threads
                self._ask(other, self._answers)
        return True

    def finish(self) -> None:
        """Ends the current check, if any, and compares the answers that have come. It does not wait for the others.

        Raises:
            WrongGroup: one of them belongs to another group.

        """
        if self._first is None:
            return
        server, ours = self._first
        self._first = None
        for other in self._asked:
            theirs = self._answers.setdefault(other, None)  # stops waiting for a late answer
            if theirs is not None and _are_rival_groups(ours, theirs):
                self.forget()  # an operator may correct the servers before the next attempt
                raise WrongGroup(
                    f"the list of servers names two groups, so no lock would be safe: {server} belongs to the group"
                    f" {ours.cluster}, and {other} to {theirs.cluster}. `dthreading status` shows who is in which"
                )

    def forget(self) -> None:
        """Discards the answers, so that the next check asks again."""
        self._asked = set()
        self._answers = {}  # a new one, since threads may still write to the old

    def _ask(self, server: str, answers: dict[str, Welcome | None]) -> None:
        """Records the server's `Welcome` in `answers`. It blocks, and normally runs in a thread of its own."""
        answer = None
        try:
            answer = fetch_welcome(self._settings, server, ANSWER_S)
        except OSError, DThreadingError:
            pass  # a server that is down, or rejects these credentials, grants no rival locks
        finally:
            answers[server] = answer
            self._wake()


def _are_rival_groups(one: Welcome, other: Welcome) -> bool:
    """Returns whether two servers are in different groups that may both grant locks. A group has no id until it is
    formed.
    """
    if one.cluster == other.cluster or not one.cluster or not other.cluster:
        return False
    return not (_is_replaced(one, by=other) or _is_replaced(other, by=one))


def _is_replaced(group: Welcome, *, by: Welcome) -> bool:
    """Returns whether `by` was restored from `group`, which has no leader and so grants nothing."""
    return descends(by.cluster, group.cluster) and not group.leader


def _not_among(servers: Iterable[str], *, members: Iterable[str]) -> set[str]:
    """Returns the servers that share no address with any of the members."""
    member_addresses = {address for member in members for address in _addresses(member)}
    return {server for server in servers if member_addresses.isdisjoint(_addresses(server))}


def _addresses(server: str) -> set[resolve.SocketAddress]:
    """Returns the addresses that `server` may have, without a DNS lookup: `localhost` stands for two."""
    host, _, port = server.rpartition(":")
    if host == "localhost":
        return {_address(f"{address}:{port}") for address in resolve.LOOPBACK}
    return {_address(server)}


def _address(server: str) -> resolve.SocketAddress:
    """Returns the socket address of `server`, or its name if that needs a lookup."""
    endpoint = resolve.numeric(server)
    if endpoint is None:
        return server
    return endpoint.address


# --- Choosing the next server

DELAY_FIRST_S: Final = 0.02
"""The pause after the first full round without success; doubled for each further round."""

DELAY_MAX_S: Final = 0.5
"""The longest pause between two rounds: how much a client may lag behind a group that has come back."""

AVOID_S: Final = 3.0
"""How long a failed server is skipped while there are others, even if it is said to lead: detecting that a host is cut
off takes as long as electing another leader.
"""

RECONNECT_PAUSE_S_MAX: Final = 60.0
"""The pause between attempts to reconnect to one leader doubles from `AVOID_S` up to this.

So a client may stay at a follower for this long after a partition has healed.
"""

CONNECT_PART_FIRST: Final = 1 / 6
"""The part of an attempt's time that connect() may take at first. It needs one of the attempt's six round trips, and so
all the unreachable replicas of a group are passed over well within a lease.
"""

SERVERS_MAX: Final = 64
"""The most servers that are remembered, including those learned from replicas. No group is nearly as large."""

DOUBLINGS_MAX: Final = 10
"""Bounds the exponent of a backoff, which would overflow in a long outage. Every backoff is at its limit by then."""

_UNKNOWN_LEADER: Final = ""
"""The address that a replica reports for the leader if it knows of none."""


def connect_part(failures: int) -> float:
    """Returns the part of an attempt's time that connect() may take. It doubles with each failure, for a distant
    replica.
    """
    return _doubled(CONNECT_PART_FIRST, failures, limit=1.0)


def _doubled(first: float, times: int, *, limit: float) -> float:
    return min(first * 2.0 ** min(times, DOUBLINGS_MAX), limit)


class _ReconnectBackoff(NamedTuple):
    """The attempts to reconnect from a follower to one leader, since that leader last accepted our session."""

    leader: str
    attempts: int
    retry_at: float
    """The earliest time for another attempt."""


class Route:
    """Chooses which replica to dial next, and when: round robin with backoff. It reads no clock and does no I/O.

    The leader is preferred, since other replicas have to forward everything to it. But any replica will do, and one
    that could not be reached is avoided for a while, even if it is said to lead. A client that is connected to a
    follower keeps trying to reconnect to the leader, with growing pauses.

    Args:
        servers: as configured, in the order to try.
        jitter: returns numbers in [0, 1), which spread out the clients' reconnects.

    """

    def __init__(self, servers: Sequence[str], jitter: Callable[[], float]) -> None:
        self._jitter = jitter

        # The servers.
        self._configured = tuple(servers)
        self._resolved: tuple[str, ...] = ()
        """The members as DNS has last reported them."""
        self.members: tuple[str, ...] = ()
        """The members as a replica has last reported them."""
        self._servers = list(servers)
        """The rotation: the three lists above in that order, as `_merge_servers` joins them."""
        self._next_index = 0
        """The position in `_servers`, modulo its length, which may change."""
        self.leader = _UNKNOWN_LEADER
        """The leader as a replica has last reported it. It is forgotten when an attempt at it fails."""

        # The current search for a server. `succeeded` resets these three.
        self._tried = 0
        """The number of attempts."""
        self._refusing: set[str] = set()
        """Servers that rejected us the last time they were dialed."""
        self._unreachable: set[str] = set()
        """Servers that were unreachable. A later rejection at that address may come from another program."""

        # The pauses. A success at one server does not end those of the others.
        self._failed_at: dict[str, float] = {}
        """When each server last failed."""
        self._reconnect_backoff: _ReconnectBackoff | None = None
        self._lost_leader: str | None = None
        """The leader whose connection failed after it had accepted our session, until we hear of an election.

        The path to it may carry a handshake but no large answer. A client that returned at once would leave its
        follower before it got that answer, and stall again while its lease runs out. No timer brings it back either,
        since that would cut off every answer that takes longer than `AVOID_S`.
        """
        self.dial_at = 0.0
        """When the next server is to be dialed."""

    @property
    def is_before_first_attempt(self) -> bool:
        """Whether no server was dialed since the last connection."""
        return self._tried == 0

    @property
    def is_first_attempt(self) -> bool:
        """Whether exactly one server was dialed since the last connection."""
        return self._tried == 1

    @property
    def rounds(self) -> int:
        """The number of complete rounds through all servers before the latest attempt."""
        return max(self._tried - 1, 0) // len(self._servers)

    def next(self, now: float) -> str:
        """Returns the server to dial now: the leader, else the next that has not just failed, else just the next."""
        server = self._advance(now)
        self.dialed(server)
        return server

    def dialed(self, server: str) -> None:
        """Notes an attempt at that server."""
        self._tried += 1
        self._refusing.discard(server)

    def _advance(self, now: float) -> str:
        """Returns the server for `next`. Unless that is the leader, the rotation moves past it."""
        if self.leader != _UNKNOWN_LEADER and self._is_usable(self.leader, now):
            return self.leader
        for _ in self._servers:
            server = self._rotate()
            if self._is_usable(server, now):
                return server
        return self._rotate()

    def _rotate(self) -> str:
        server = self._servers[self._next_index % len(self._servers)]
        self._next_index += 1
        return server

    def failed(self, server: str, now: float) -> None:
        """Notes a failed attempt, and schedules the next: at once, or after a pause if all servers were tried."""
        self._failed_at[server] = now
        if server not in self._refusing:  # a server that has rejected this attempt was reachable
            self._unreachable.add(server)
        if server == self.leader:
            self.leader = _UNKNOWN_LEADER
            if self._tried == 0:  # the connection had worked
                self._lost_leader = server
        failed_rounds = self._tried // len(self._servers)  # unlike `rounds`, this includes the latest attempt
        if failed_rounds == 0:
            self.dial_at = now
            return
        pause = _doubled(DELAY_FIRST_S, failed_rounds - 1, limit=DELAY_MAX_S)
        self.dial_at = now + pause * (0.5 + self._jitter() / 2)  # between half of the pause and all of it

    def note_refusal(self, server: str, *, by_group: bool) -> bool:
        """Notes a rejection. Returns whether to give up, because no other server is likely to accept us.

        Args:
            server: the one that was dialed.
            by_group: the rejection is the group's, and its other replicas will repeat it. If not, another program has
                the address, and the unreachable replicas may be back soon, provided that they make a quorum.

        """
        self._refusing.add(server)
        count = len(self._servers)
        refusing = len(self._refusing.intersection(self._servers))
        if refusing == count:
            return True
        if self._tried < count:  # some have not been asked yet
            return False
        is_majority = 2 * refusing > count
        return by_group or is_majority

    def was_unreachable(self, server: str) -> bool:
        """Returns whether the server was unreachable at some time since the last connection."""
        return server in self._unreachable

    def succeeded(self, server: str) -> None:
        """Notes that the group has accepted our session at that server."""
        self._tried = 0
        self._refusing.clear()
        self._unreachable.clear()
        self._failed_at.pop(server, None)
        if self._backoff_for(server) is not None:
            self._reconnect_backoff = None
        if self._is_group_of_one:
            self.leader = server  # this address is known to work, so the next connection goes there too

    def lost(self, now: float) -> None:
        """Notes that a working connection has ended, so that the next server is dialed at once."""
        self._tried = 0
        self.dial_at = now

    def set_members(self, servers: Sequence[str]) -> None:
        """Sets the members as a replica reports them. They are tried last."""
        self.members = tuple(servers)
        self._merge_servers()

    def set_resolved(self, servers: Sequence[str]) -> None:
        """Sets the members as DNS reports them.

        If some are new, the rotation goes on with them, since all members that were known before may be gone.
        """
        if not set(self._servers).issuperset(servers):
            self._next_index = len(self._configured)
        self._resolved = tuple(servers)
        self._merge_servers()

    def _merge_servers(self) -> None:
        self._servers = list(dict.fromkeys((*self._configured, *self._resolved, *self.members)))[:SERVERS_MAX]

    def set_leader(self, server: str) -> None:
        """Sets the leader as a replica reports it; "" if it does not know."""
        self.leader = server
        if server != self._lost_leader:
            self._lost_leader = None

    def should_reconnect(self, server: str, address: str, now: float) -> bool:
        """Returns whether a client connected to `server`, at `address`, should try to reach the leader now."""
        if self.leader in {_UNKNOWN_LEADER, server, address} or self._is_group_of_one:
            return False
        if self.next_reconnect_at(now) is not None:
            return False
        if self._is_usable(self.leader, now):
            return True
        # The leader has just failed, but perhaps only because its election was slow. Trying it delays no call, unless
        # the session is not accepted yet and has to wait for the attempt.
        is_accepted = self._tried == 0
        return is_accepted and self.leader != self._lost_leader

    def next_reconnect_at(self, now: float) -> float | None:
        """Returns when the pause after a failed reconnect to the leader ends, or None if there is no such pause now."""
        backoff = self._backoff_for(self.leader)
        if backoff is None or now >= backoff.retry_at:
            return None
        return backoff.retry_at

    @property
    def _is_group_of_one(self) -> bool:
        """Whether the leader is the only member. Any other address that serves us is then its own, such as a published
        port, and the one that it advertises may not answer at all.
        """
        return self.members == (self.leader,)

    def begin_reconnect(self, now: float) -> tuple[str, int]:
        """Notes an attempt to reconnect to the leader, which counts as failed until `succeeded` is called.

        Returns the leader, and the number of earlier attempts at it that have failed.
        """
        backoff = self._backoff_for(self.leader)
        failures = 0 if backoff is None else backoff.attempts
        pause_s = _doubled(AVOID_S, failures, limit=RECONNECT_PAUSE_S_MAX)
        self._reconnect_backoff = _ReconnectBackoff(self.leader, attempts=failures + 1, retry_at=now + pause_s)
        return self.leader, failures

    def _backoff_for(self, server: str) -> _ReconnectBackoff | None:
        """Returns the backoff, if the last reconnect was to that server and has not succeeded."""
        if self._reconnect_backoff is not None and self._reconnect_backoff.leader == server:
            return self._reconnect_backoff
        return None

    def _is_usable(self, server: str, now: float) -> bool:
        """Returns whether the server has not failed within the last `AVOID_S`."""
        failed_at = self._failed_at.get(server)
        return failed_at is None or now - failed_at > AVOID_S


# --- Putting the parts together

LOOK_UP_S: Final = 2.0
"""How long one lookup delays the other servers: as long as a replica that does not answer (see `AttemptTimer`)."""


class _AwaitedLookup(NamedTuple):
    """The lookup that `Finder.next` is waiting for."""

    name: str
    give_up_at: float
    """When to stop waiting. The lookup stays pending, and its result is used at that server's next turn."""


class Finder:
    """Tells the dialer where to connect, and with which credentials.

    A name is looked up again for each dial, so that a stale address is not dialed for ever. While a lookup hangs, the
    other servers are tried, and its result is used when that name's turn comes again.

    If a lookup fails or hangs, the name's last known addresses are dialed. So that the other servers have such
    addresses too, their names are looked up along with the first attempt at each connection.

    A DNS name that stands for a whole group is also looked up whenever its records expire, and whenever a connection
    has ended. The list of members thus stays current, and the program can reconnect after all its original servers were
    replaced, even if no name server answers at that time.

    Args:
        settings: the servers, or the embedded group, and the secret.
        jitter: returns numbers in [0, 1).
        wake: called from another thread when a lookup has ended.

    """

    def __init__(self, settings: Settings, jitter: Callable[[], float], wake: Callable[[], None]) -> None:
        self._settings = settings
        self._starter = embedded_start.Starter() if settings.embedded else None
        """Starts the embedded group; None if servers are configured."""
        self.route = Route(settings.servers or (embedded.server_name(),), jitter)
        self.name = ""
        """The current server: the one that was tried last. The dialer sets it after a reconnect to the leader."""
        self._group_check = GroupCheck(settings, wake)
        self._group_names = tuple(dict.fromkeys(filter(resolve.is_group_name, settings.servers)))
        """The configured servers that are DNS names for a whole group, each once."""
        if self._group_names or settings.nameservers:
            resolve.name_servers_class()  # imported now, since the client's threads import nothing of ours
        self._lookups = NameLookups(self._group_names, wake)
        self._awaited: _AwaitedLookup | None = None
        """While this is set, `next` polls the lookup instead of going on to another server."""
        self._relayed: set[str] = set()
        """Servers behind a relay, which need TLS. Never cleared, so that nobody can downgrade the connection."""

    def dial_at(self) -> float:
        """Returns when `next` is due. The end of a lookup wakes the caller as well."""
        if self._awaited is not None and not self._lookups.has_result(self._awaited.name):
            return self._awaited.give_up_at
        if self._group_check.is_waiting:
            return self._group_check.until
        return self.route.dial_at

    def next(self, now: float) -> Destination | None:
        """Returns the endpoint to dial now and its credentials, or None while a lookup runs or a replica is being
        replaced.

        Raises:
            GroupUnreachable: the name does not resolve, or the embedded group's folder is not private.
            NotAuthenticated: there is no usable secret.
            WrongGroup: the servers belong to different groups.

        """
        self._group_check.finish()
        if self._awaited is None:
            endpoint = self._advance_to_next_server(now)
        else:
            endpoint = self._poll_lookup(self._awaited, now)
        if endpoint is None:
            return None
        return self._with_credentials(self.name, endpoint)

    def _advance_to_next_server(self, now: float) -> Endpoint | None:
        """Goes on to the next server. Returns its endpoint if that can be dialed at once."""
        if self.route.is_before_first_attempt:  # there was no connection yet, or it has just ended
            self._lookups.make_refreshes_due(now)
        self.refresh_names(now)
        self.name = self.route.next(now)
        if self._starter is not None:
            embedded.check_socket_folder(self.name)
            must_wait = self._starter.replace_older_replica(now)
            if must_wait:
                self.route.dial_at = now + embedded_start.RETRY_S
                return None
        endpoint = resolve.numeric(self.name) or self._start_lookup(now)
        if self.route.is_first_attempt:
            for server in dict.fromkeys((*self._settings.servers, *self.route.members)):
                if not resolve.is_group_name(server) and resolve.numeric(server) is None:
                    self._lookups.prefetch(server)
        return endpoint

    def _start_lookup(self, now: float) -> Endpoint | None:
        """Starts to look up the current server. Returns its last known endpoint if no lookup can be started."""
        wait_s = LOOK_UP_S
        if self.name in self._lookups.overdue and self._lookups.last_known(self.name):
            wait_s = 0.0  # waiting for a hanging lookup at every turn would use up the lease
        try:
            self._lookups.start(self.name)
        except GroupUnreachable as error:
            return self._first_of(self._lookups.fall_back(self.name, error))
        self._awaited = _AwaitedLookup(self.name, give_up_at=now + wait_s)
        return None

    def _poll_lookup(self, awaited: _AwaitedLookup, now: float) -> Endpoint | None:
        """Returns the first endpoint of the awaited lookup, or None while it runs."""
        name, give_up_at = awaited
        if self._lookups.has_result(name):
            self._awaited = None
            return self._first_of(self._found_or_last_known(name, now))
        if now >= give_up_at:
            self._awaited = None
            self._lookups.overdue.add(name)
            error = GroupUnreachable(f"looking up {name} has taken more than {LOOK_UP_S:g} s so far")
            return self._first_of(self._lookups.fall_back(name, error))
        return None

    def _found_or_last_known(self, name: str, now: float) -> list[Endpoint]:
        try:
            return self._lookups.take_endpoints(name, now)
        except DThreadingError as error:
            return self._lookups.fall_back(name, error)

    def _first_of(self, endpoints: list[Endpoint]) -> Endpoint:
        """Returns the endpoint to dial now. The others join the route."""
        first, *others = endpoints
        self.route.set_resolved([endpoint.name for endpoint in others])
        return first

    def endpoint_of(self, server: str, failures: int, now: float) -> Destination | None:
        """Returns an endpoint like `next`, for the leader to which a connected client is about to reconnect.

        `failures` counts the earlier attempts, so that each tries another of the server's addresses.
        """
        endpoint = resolve.numeric(server)
        if endpoint is None:
            self._lookups.start(server)
            if not self._lookups.has_result(server):
                return None
            endpoints = self._found_or_last_known(server, now)
            endpoint = endpoints[failures % len(endpoints)]
        return self._with_credentials(server, endpoint)

    def _with_credentials(self, server: str, endpoint: Endpoint) -> Destination:
        host = self._lookups.host_of(endpoint)
        is_relayed = server in self._relayed
        return with_credentials(self._settings, endpoint._replace(forces_tls=is_relayed, host=host))

    def start_group_check(self, welcome: Welcome, now: float) -> bool:
        """Asks the servers that `welcome` does not list which group they belong to (see `GroupCheck`).

        Returns whether there are any. If so, the current server must not be used until they have answered.
        """
        return self._group_check.start(self.name, welcome, self.route.members, now)

    def encrypt(self, server: str) -> None:
        """Uses TLS for that server from now on, since it is behind a relay."""
        self._relayed.add(server)

    def failed(self, now: float) -> None:
        """Notes that the current server could not be reached, or does not serve.

        Raises:
            GroupUnreachable: the embedded group cannot be started.

        """
        self.route.failed(self.name, now)
        # A connection also ends while its replica lives, as after an interrupt. Only the next dial can tell.
        if self._starter is not None and not self.route.is_before_first_attempt:
            self._starter.ensure(now)
            self.route.dial_at = now + embedded_start.RETRY_S  # replaces the route's backoff while the group starts

    def disk_failed(self, why: str, now: float) -> None:
        """Notes the embedded replica's report that it exits because of its disk, and delays its next start."""
        if self._starter is not None:
            self._starter.back_off(why, now)

    @property
    def hint(self) -> str:
        """A suffix for an error message that explains why nothing listens; may be empty."""
        if self._starter is None:
            return ""
        return self._starter.hint

    def succeeded(self) -> None:
        """Notes that the group has accepted our session at the current server."""
        self.route.succeeded(self.name)
        self._group_check.forget()
        if self._starter is not None:
            self._starter.succeeded()

    def refresh_names(self, now: float) -> float:
        """Starts the lookups of groups' names that are due, and passes the results of finished ones to the route.

        Returns when to call it again. The end of a lookup wakes the caller as well.
        """
        if not self._group_names:
            return NEVER
        for name in self._group_names:
            if self._awaited is not None and name == self._awaited.name:
                continue  # `next` takes that result
            if self._lookups.has_result(name):
                with contextlib.suppress(DThreadingError):  # after a failed lookup, the route keeps its servers
                    endpoints = self._lookups.take_endpoints(name, now)
                    self.route.set_resolved([endpoint.name for endpoint in endpoints])
            else:
                self._lookups.refresh_if_due(name, now)
        return self._lookups.next_refresh_at()
