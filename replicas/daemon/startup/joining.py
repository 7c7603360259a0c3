# SPDX-License-Identifier: Apache-2.0
"""Gets a starting replica into its group. `GroupEntry` follows one of three ways:

- A *founder* forms a new group with the others in `--cluster`. `Formation` takes the decisions, and `FormationDriver`
  does its I/O.
- A replica with `--join` asks a running group to admit it (`JoinRequest`).
- A replica that was admitted earlier finds its `Admission` in its data directory.

A founder that has lost its disk must not found a group again. Suppose that a group began with one member, and has grown
to three. If that first member restarts on an empty directory with its old options, it forms a second group, and both
grant the same locks. The members of the old group still dial its address, so `GroupEntry.on_foreign_peer` notices that,
and stops the replica.

The *core* is the daemon's `Replica`, which runs Paxos. It does not exist until the replica is in a group.
"""

import asyncio
import contextlib
from collections import Counter
from enum import Enum, auto
from typing import Final, Protocol

from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError
from dthreading.wire.admin.answers import RequestAnswer
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.auth.handshake import Relayed
from dthreading.wire.auth.keys import Identity
from dthreading.wire.messages import Welcome
from replicas.daemon.disk.data_directory import mark_as_second_group
from replicas.daemon.process.exits import ExitCode
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.admin_client import AdminConnection
from replicas.daemon.sockets.connections import Outgoing
from replicas.daemon.sockets.credentials import Credentials
from replicas.daemon.sockets.peers import Peers
from replicas.daemon.sockets.streams import dial, failure_text
from replicas.paxos.values import Configuration
from replicas.replica.formation import Formation, FormationStatus, Phase, data_gone_message
from replicas.replica.members.known_peers import Admission
from replicas.storage import MemoryStorage, Storage, StorageFailed
lazy from replicas.daemon.sockets.link_protocol import Introduction

# --- forming a group


class FormationHandler(Protocol):
    """The daemon's callbacks for the three ways in which forming a group can end."""

    def on_formed(self, configuration: Configuration) -> None: ...
    def on_data_gone(self, message: str) -> None: ...
    def disk_failed(self, error: StorageFailed) -> None: ...


class FormationDriver:
    """Does the I/O of a `Formation`: sends its messages, stores its state, and gives it the time.

    After the group is formed, the driver goes on answering founders that start later.
    """

    def __init__(
        self,
        formation: Formation,
        storage: Storage | MemoryStorage,
        peers: Peers,
        loop: asyncio.AbstractEventLoop,
        handler: FormationHandler,
    ) -> None:
        self.formation = formation
        self._storage = storage
        self._peers = peers
        self._loop = loop
        self._handler = handler
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    def start(self) -> None:
        """Announces our status, and repeats it until the group is formed."""
        self._tick()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def step(self, source: int, status: FormationStatus) -> None:
        """Takes another replica's status."""
        if not self._stopped:
            self.formation.step(source, status)
            self._carry_out()

    def link_up(self) -> None:
        """Repeats our status at once, since messages were dropped while the link was down.

        Does nothing once the repetitions have ended, which the formation shows by a `wake_ms` of None.
        """
        if not self._stopped and self.formation.wake_ms is not None:
            # This brings the next repetition forward. The one after it keeps its time.
            self.formation.tick(self.formation.wake_ms)
            self._carry_out()

    def _tick(self) -> None:
        self._timer = None
        # The loop's clock is the daemon's: monotonic, in seconds.
        now_ms = int(self._loop.time() * 1000)
        self.formation.tick(now_ms)
        self._carry_out()

    def _carry_out(self) -> None:
        """Performs the formation's output. Its state is stored before any message that depends on it is sent."""
        output = self.formation.take()
        if output.persist is not None:
            try:
                self._storage.form(output.persist)
            except StorageFailed as error:
                self.stop()
                self._handler.disk_failed(error)
                return
        for replica, status in output.send:
            self._peers.send(replica, status)
        if output.notice is not None:
            log.warning("%s", output.notice)
        if output.formed is not None:
            log.info("replica %d of the group %s", self.formation.replica, output.formed.cluster)
            self._handler.on_formed(output.formed)
        if output.refused is not None:
            self.stop()
            self._handler.on_data_gone(output.refused)
            return
        self._schedule_tick()

    def _schedule_tick(self) -> None:
        """Sets the timer for the formation's next repetition, unless it is set already."""
        if self._stopped or self._timer is not None:
            return
        if self.formation.wake_ms is not None:
            self._timer = self._loop.call_at(self.formation.wake_ms / 1000, self._tick)


# --- asking to join

POLL_S: Final = 0.1
"""The pause between two requests while the group is working on the admission."""

PAUSE_S: Final = 0.5
"""The pause after an answer that needs an operator, and the sum of the pauses in a round over all addresses."""

ANSWER_S: Final = 5.0
"""How long one replica may take from connect to answer."""

NOT_SHARED: Final = "it does not share this replica's secret; give both the same file (--secret-file)"


class _NotAdmitted(Exception):
    """The request failed. The message tells the operator why."""


class _UnsuitableGroup(_NotAdmitted):
    """The request can never succeed: the server's group is not our directory's, or differs in durability."""


class _Step(Enum):
    """The next step after a request to join."""

    FINISH = auto()
    """The replica was admitted, or refused for good."""
    NEXT_SERVER = auto()
    """This server cannot answer for the group."""
    POLL = auto()
    """The group is working on the admission."""
    WAIT = auto()
    """The group has answered with an obstacle that an operator has to remove."""


class JoinRequestHandler(Protocol):
    """The methods of the daemon that a `JoinRequest` calls."""

    def on_admitted(self, admission: Admission) -> None: ...
    def fail(self, code: ExitCode, message: str) -> None: ...
    def has_leader(self) -> bool: ...


class JoinRequest:
    """Asks the servers of `--join` in turn to admit this replica, until one does, or refuses it for good.

    It asks as an operator would (`members.join`), and repeats the request, which is idempotent. An obstacle that an
    operator can remove is reported through `hindrance` while the requests go on. A final refusal ends the process.

    A replica that is already admitted asks as well, to learn the others' present addresses. It runs whether or not it
    gets an answer.

    Args:
        options: whom to join, whom to replace, and our own address.
        incarnation: the random id of our data directory.
        replica: our id, when the directory knows one already; else 0.
        cluster: the group that the directory belongs to; else "".
        credentials: our secret and certificate.

    """

    def __init__(
        self,
        options: Options,
        incarnation: bytes,
        replica: int,
        cluster: str,
        *,
        credentials: Credentials,
        outgoing: Outgoing,
        loop: Loop,
        handler: JoinRequestHandler,
    ) -> None:
        self._servers = _Servers(options.join, own_address=str(options.address))
        self._cluster = cluster
        self._was_admitted = replica != 0
        self._directory = str(options.data_dir)
        self._address = str(options.address)
        self._join_arguments = (self._address, incarnation, options.replace, replica)
        self._is_in_memory = options.memory
        self._credentials = credentials
        self._failed_handshakes: Counter[Address] = Counter()
        """By server. Each failure moves on to the next identity (secret or certificate)."""
        self._relayed: set[Address] = set()
        """Addresses behind a relay, which are dialed with encryption from now on."""
        self._outgoing = outgoing
        self._loop = loop
        self._handler = handler
        self._has_reached_group = False
        """Whether a server of the right group has ever welcomed us."""
        self.lost_member_id = ""
        """If our directory is new but the group has a member at our address, that member's id; otherwise ""."""
        self._task: asyncio.Task[None] | None = None

    @property
    def hindrance(self) -> str:
        """The reason why this replica is not admitted yet, for the operator; "" if none is known."""
        return self._servers.describe_hindrances()

    def on_dialed_by(self, member: str) -> None:
        """Notes that the member at this address has dialed us, expecting one of its peers.

        If all addresses of `--join` have failed, that member is asked too. Otherwise a replica that has lost its disk
        could not be replaced in place.
        """
        if self._servers.all_have_failed and not self._has_reached_group:
            with contextlib.suppress(BadOptions):  # the member has sent an invalid address
                self._servers.add(member)

    def start(self) -> None:
        self._task = self._loop.spawn(self._run(), "ask to be admitted")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        """Asks the servers in turn, and stays with the first that can answer for the group."""
        addresses = self._servers.addresses  # may grow during the loop
        index = 0
        # Every server gets one request. After that, a replica that hears a leader needs no answer any more.
        while index < len(addresses) or not self._handler.has_leader():
            server = addresses[index % len(addresses)]
            next_server_pause_s = PAUSE_S / len(addresses)
            match await self._ask_and_decide(server):
                case _Step.FINISH:
                    return
                case _Step.NEXT_SERVER:
                    index += 1
                    await asyncio.sleep(next_server_pause_s)
                case _Step.POLL:
                    await asyncio.sleep(POLL_S)
                case _Step.WAIT:
                    await asyncio.sleep(PAUSE_S)

    async def _ask_and_decide(self, server: Address) -> _Step:
        """Sends one request, and acts on its outcome."""
        answer = await self._ask_or_note_hindrance(server)
        if answer is not None:
            return self._take_answer(answer, server)
        if not self._servers.all_are_incompatible:
            return _Step.NEXT_SERVER
        if not self._was_admitted:  # an admitted replica can run without an answer
            self._handler.fail(ExitCode.REFUSED, self.hindrance)
        return _Step.FINISH

    async def _ask_or_note_hindrance(self, server: Address) -> RequestAnswer | None:
        """Returns the server's answer, or None after noting why there is none."""
        self._servers.incompatible.discard(server)
        try:
            return await self._ask(server)
        except (NotAuthenticated, _UnsuitableGroup) as error:
            self._note_incompatible(server, f"--join {server}: {error}")
        except OSError as error:
            advice = "is the address right, and does that replica run?"
            self._servers.hindrances[server] = f"cannot join through {server} ({failure_text(error)}): {advice}"
        except _NotAdmitted as failure:
            self._servers.hindrances[server] = str(failure)
        return None

    def _note_incompatible(self, server: Address, hindrance: str) -> None:
        """Records that the server will never admit us. An admitted replica survives that, so it logs a warning."""
        if self._was_admitted and hindrance != self._servers.hindrances.get(server):
            log.warning("%s. This replica continues in the group that its data directory records", hindrance)
        self._servers.incompatible.add(server)
        self._servers.hindrances[server] = hindrance

    def _take_answer(self, answer: RequestAnswer, server: Address) -> _Step:
        """Acts on an answer, whose keys `RequestAnswer` explains."""
        if answer.get("refused"):
            code = ExitCode.REMOVED if answer.get("removed") else ExitCode.REFUSED
            self._handler.fail(code, str(answer["say"]))
            return _Step.FINISH
        for text in answer.get("servers", ()):
            self._servers.add(text)
        is_from_leader = not answer.get("elsewhere")
        if is_from_leader:
            self._servers.hindrances.clear()
        if answer.get("done"):
            admission = Admission.decode(answer["admission"])
            if admission is None:
                raise ProtocolError(f"{server} has sent no admission")
            self._handler.on_admitted(admission)
            return _Step.FINISH
        is_under_way = answer.get("begun")
        if not is_under_way:
            self._servers.hindrances[server] = f"the group answers: {answer.get('say')}"
        if not is_from_leader:
            return _Step.NEXT_SERVER
        return _Step.POLL if is_under_way else _Step.WAIT

    async def _ask(self, server: Address) -> RequestAnswer:
        """Connects to the server, and returns its answer to one request."""
        identities = self._credentials.identities(server)
        identity = identities[self._failed_handshakes[server] % len(identities)]
        connection = AdminConnection(self._outgoing, identity, str(server))
        async with asyncio.timeout(ANSWER_S):
            try:
                self._check_group(await self._connect(connection, server, identity), server)
                answer = await self._check_and_join(connection, server)
            except Relayed as error:
                self._relayed.add(server)
                raise _NotAdmitted(str(error)) from None
            except NotAuthenticated as error:
                if self._failed_handshakes[server] < len(identities):  # the server may accept the next one
                    raise _NotAdmitted(str(error)) from None
                if error is connection.error:  # the handshake has failed
                    raise NotAuthenticated(NOT_SHARED) from None
                raise  # our own certificate cannot be used
            except DThreadingError as error:
                raise _NotAdmitted(str(error)) from None
            finally:
                connection.disconnect()
        if not isinstance(answer, dict):
            raise _NotAdmitted(f"{server} has sent an invalid answer to the request to join")
        return answer

    async def _connect(self, connection: AdminConnection, server: Address, identity: Identity | None) -> Welcome:
        """Dials the server, and returns its welcome. Counts a failure that may be due to the identity."""
        is_relayed = server in self._relayed
        try:
            await dial(self._loop, server, connection, identity, relayed=is_relayed)
            return await connection.welcome()
        except DThreadingError as error:
            only_lacks_tls = isinstance(error, Relayed) and not is_relayed
            if not only_lacks_tls:
                self._failed_handshakes[server] += 1
            raise

    async def _check_and_join(self, connection: AdminConnection, server: Address) -> RequestAnswer | None:
        """Checks the group's durability, sets `lost_member_id`, and then asks to join."""
        self._has_reached_group = True
        status: ReplicaStatus | None = await connection.ask("status")
        if not isinstance(status, dict):
            status = {}
        if not self._was_admitted:
            self.lost_member_id = _member_at(self._address, status)
        self._check_durability(server, is_durable=status.get("durable", True))
        answer: RequestAnswer | None = await connection.ask("members.join", *self._join_arguments)
        return answer

    def _check_group(self, welcome: Welcome, server: Address) -> None:
        if not welcome.cluster:
            raise _NotAdmitted(
                f"{server} is itself in no group yet, so there is nothing to join: start a group first"
                " (dthreading-server without --join), or give the address of a replica that is in one"
            )
        if self._cluster and welcome.cluster != self._cluster:
            raise _UnsuitableGroup(
                f"{self._directory} belongs to the group {self._cluster}, but --join leads to the group"
                f" {welcome.cluster}: pass an empty --data-dir to join that one"
            )

    def _check_durability(self, server: Address, *, is_durable: bool) -> None:
        """Checks that both or neither of us use `--memory`."""
        if is_durable and self._is_in_memory:
            raise _UnsuitableGroup(
                f"{server} and its group keep their state on disk, and this replica was started with --memory: it"
                " would lose its votes and log entries at each restart; start it with --data-dir"
            )
        if not is_durable and not self._is_in_memory:
            raise _UnsuitableGroup(
                f"{server} and its group keep nothing on disk (--memory), and this replica was started with a data"
                f" directory, {self._directory}, although the group could not make its data durable: start it with"
                " --memory, or join a group that is durable"
            )


class _Servers:
    """The addresses to ask: those of `--join`, and then the members that we learn of."""

    def __init__(self, given: tuple[Address, ...], own_address: str) -> None:
        self._own_address = own_address
        self.addresses = list(given)
        self.hindrances: dict[Address, str] = {}
        """Why the last request to each address failed. An answer from the leader supersedes them all."""
        self.incompatible: set[Address] = set()
        """The addresses that had another secret, or an unsuitable group, when they were last asked."""

    def add(self, text: str) -> None:
        """Adds an address, unless it is known or our own. Raises BadOptions if it is invalid."""
        address = Address.parse(text)
        if address not in self.addresses and text != self._own_address:
            self.addresses.append(address)

    @property
    def all_have_failed(self) -> bool:
        return all(address in self.hindrances for address in self.addresses)

    @property
    def all_are_incompatible(self) -> bool:
        return self.incompatible.issuperset(self.addresses)

    def describe_hindrances(self) -> str:
        distinct = dict.fromkeys(self.hindrances.values())
        return "; ".join(distinct)


def _member_at(address: str, status: ReplicaStatus) -> str:
    """The id of the member that the status lists at this address; "" if there is none."""
    id_by_address = dict(zip(status.get("servers", ()), status.get("ids", ()), strict=False))
    return str(id_by_address.get(address, ""))


# --- choosing between them

SOUGHT_S: Final = 4.0
"""How long `sought` reports a peer of another group after it last dialed. Peers redial every second or two."""


class GroupEntryHandler(FormationHandler, JoinRequestHandler, Protocol):
    """The methods of the daemon that a `GroupEntry` calls."""

    def has_core(self) -> bool: ...


class GroupEntry:
    """Forms or joins the group for one replica, and knows the replica's id.

    `start_mode` is a `Formation` for a founder, the stored `Admission` of a replica that has joined, or None for one
    that has yet to join.
    """

    def __init__(
        self,
        start_mode: Formation | Admission | None,
        options: Options,
        storage: Storage | MemoryStorage,
        loop: Loop,
        handler: GroupEntryHandler,
    ) -> None:
        self.join_request: JoinRequest | None = None
        self.is_founder = isinstance(start_mode, Formation)
        self._mode = start_mode
        """The start mode. `keep` makes it an `Admission`, and nothing else changes it."""
        self._began_empty = storage.identity is not None and storage.identity.formation is None
        """Whether the data directory recorded no group when this process started."""
        self._options = options
        self._storage = storage
        self._loop = loop
        self._handler = handler
        self._formation_driver: FormationDriver | None = None
        self._foreign_peer: Introduction | None = None
        """The last peer of another group that looked for one of its members at this address."""
        self._foreign_peer_at_s = 0.0

    @property
    def replica(self) -> int:
        """The replica's id; 0 while it has none."""
        if self._mode is None:
            return 0
        return self._mode.replica

    @property
    def sought(self) -> tuple[str, int] | None:
        """The id of another group that expects one of its members at this address, and that member's id; or None."""
        if self._foreign_peer is None or self._loop.time() > self._foreign_peer_at_s + SOUGHT_S:
            return None
        return self._foreign_peer.cluster, self._foreign_peer.to

    def start(self, peers: Peers, credentials: Credentials, outgoing: Outgoing) -> None:
        """Dials the other replicas, and begins to form or join the group."""
        match self._mode:
            case Formation() as formation:
                self._start_forming(formation, peers)
            case Admission() as admission:
                self._handler.on_admitted(admission)
        if self._options.join:  # even an admitted replica asks, to learn the others' present addresses
            self._request_to_join(credentials, outgoing)

    def stop(self) -> None:
        if self._formation_driver is not None:
            self._formation_driver.stop()
        if self.join_request is not None:
            self.join_request.stop()

    def keep(self, admission: Admission) -> Admission:
        """Stores the admission unless one is stored already, and returns the stored one. Raises StorageFailed."""
        if not isinstance(self._mode, Admission):
            self._storage.form(admission.encode())
            log.info("admitted to the group %s as replica %d", admission.genesis.cluster, admission.replica)
            self._mode = admission
        return self._mode

    def on_status(self, source: int, status: FormationStatus) -> None:
        if self._formation_driver is not None:
            self._formation_driver.step(source, status)

    def link_up(self) -> None:
        if self._formation_driver is not None:
            self._formation_driver.link_up()

    def on_foreign_peer(self, introduction: Introduction, *, is_alone: bool) -> None:
        """Handles a peer whose group this replica is not in: a member once had this address, and its data is gone.

        `is_alone` says that this replica is the only member of a group. There are three cases in which it acts:

        - It is a founder that has stored nothing yet. It has lost its disk, and stops before it forms a second group.
        - It is alone in a group that this very process has formed. It has lost its disk too, and has formed the second
          group before the peer dialed. It stops, and marks its data directory, so that a restart does not serve that
          group.
        - It is still asking to join. The peer may belong to the right group, so the `JoinRequest` is told its address.

        In any other case the peer is only noted for `sought`, so that a stray member of another group cannot stop an
        older group.
        """
        self._foreign_peer = introduction
        self._foreign_peer_at_s = self._loop.time()
        if isinstance(self._mode, Formation) and self._mode.phase is Phase.EMPTY:
            self._handler.on_data_gone(data_gone_message(introduction.cluster, introduction.to))
        elif self.is_founder and self._began_empty and is_alone:
            message = data_gone_message(introduction.cluster, introduction.to)
            if not self._options.memory:  # a supervisor's restart would otherwise serve the second group for good
                message = mark_as_second_group(self._options.data_dir, message)
            self._handler.on_data_gone(message)
        elif self.join_request is not None and not self._handler.has_core():
            self.join_request.on_dialed_by(introduction.address)

    def _start_forming(self, formation: Formation, peers: Peers) -> None:
        self._formation_driver = FormationDriver(formation, self._storage, peers, self._loop, self._handler)
        if formation.phase is not Phase.FORMED:  # once the group is formed, the core chooses the links
            others = dict(enumerate(self._options.cluster, 1))  # a founder's id is its position in the list
            others.pop(formation.replica, None)
            peers.link(others)
        self._formation_driver.start()

    def _request_to_join(self, credentials: Credentials, outgoing: Outgoing) -> None:
        assert self._storage.identity is not None
        self.join_request = JoinRequest(
            self._options,
            self._storage.identity.incarnation,
            self.replica,
            self._stored_group(),
            credentials=credentials,
            outgoing=outgoing,
            loop=self._loop,
            handler=self._handler,
        )
        self.join_request.start()

    def _stored_group(self) -> str:
        """The name of the group that the data directory belongs to; "" if there is none."""
        match self._mode:
            case Formation() as formation:
                return formation.configuration.cluster
            case Admission() as admission:
                return admission.genesis.cluster
            case _:
                return ""
