# SPDX-License-Identifier: Apache-2.0
"""A replica started with `--join` asks to be admitted: at each address in turn, until one lets it in.

It asks as an operator would (`members.join`), and repeats the request, which is idempotent. A problem that an operator
can fix is reported as a problem and waited out; one that nobody can fix ends the process.

A replica that is already admitted asks as well, to learn the others' present addresses. It goes on whether or not it
gets an answer.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Final, Protocol

from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError
from dthreading.wire.auth.handshake import Relayed
from dthreading.wire.messages import Welcome
from replicas.daemon.process.exits import ExitCode
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.admin_client import AdminConnection
from replicas.daemon.sockets.connections import Outgoing
from replicas.daemon.sockets.credentials import Credentials
from replicas.daemon.sockets.streams import failure_text
from replicas.daemon.sockets.tls_streams import dial
from replicas.replica.members.admission import Admission

__all__ = ["JoinRequest"]

AGAIN_S: Final = 0.1
"""The pause between two requests while the group is working on the admission."""

PAUSE_S: Final = 0.5
"""Between two rounds when nobody could be asked, or when an operator has to do something first."""

ANSWER_S: Final = 5.0
"""How long one replica may take from connect to answer."""

NOT_SHARED: Final = "it does not share this replica's secret; give both the same file (--secret-file)"


class JoinRequestHandler(Protocol):
    """Receives the outcome."""

    def admitted(self, admission: Admission) -> None: ...
    def fail(self, code: ExitCode, message: str) -> None: ...
    def has_leader(self) -> bool: ...


class JoinRequest:
    """Asks until it is admitted.

    Args:
        options: whom to join, whom to replace, and our own address.
        incarnation: of our directory.
        replica: our id, when the directory knows one already; else 0.
        cluster: the group that the directory belongs to; else "".
        credentials: what we authenticate with.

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
        self._servers = list(options.join)
        self._cluster = cluster
        self._replica = replica
        self._directory = str(options.data_dir)
        self._address = str(options.address)
        self._arguments = (self._address, incarnation, options.replace, replica)
        self._memory = options.memory
        self._credentials = credentials
        self._tries = 0
        self._relayed: set[Address] = set()
        """Addresses behind a relay, which are dialed with encryption from now on."""
        self._outgoing = outgoing
        self._loop = loop
        self._handler = handler
        self._hindrances: dict[Address, str] = {}
        """Why the last request to each address failed."""
        self._incompatible: set[Address] = set()
        """Addresses that will never admit us: they have another secret or group."""
        self._has_reached_group = False
        self.disk_lost = ""
        """The id of the member that the group has at our address, though our directory is new; "": it has none."""
        self._task: asyncio.Task[None] | None = None

    @property
    def hindrance(self) -> str:
        """What keeps this replica out, for the operator; "" if nothing is known."""
        return "; ".join(dict.fromkeys(self._hindrances.values()))

    def looked_for_by(self, member: str) -> None:
        """A member of a group looks for one of its peers at our address. If none of the given addresses answers, ask
        that member too; otherwise a replica that has lost its disk could not be replaced in place.
        """
        with contextlib.suppress(BadOptions):
            if not self._has_reached_group and self._hindrances.keys() >= set(self._servers):
                self._add_server(member)

    def _add_server(self, server: str) -> None:
        address = Address.parse(server)
        if address not in self._servers and server != self._address:
            self._servers.append(address)

    def start(self) -> None:
        self._task = self._loop.spawn(self._run(), "ask to be admitted")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        at = 0
        while at < len(self._servers) or not self._handler.has_leader():
            server = self._servers[at % len(self._servers)]
            at += 1
            pause_s = PAUSE_S / len(self._servers)
            self._incompatible.discard(server)
            try:
                answer = await self._ask(server)
            except (NotAuthenticated, _OtherGroup) as error:
                self._incompatible.add(server)
                self._note_hindrance(server, f"--join {server}: {error}")
                if self._incompatible.issuperset(self._servers):
                    if not self._replica:
                        self._handler.fail(ExitCode.REFUSED, self.hindrance)
                    return
            except OSError as error:
                what = "is the address right, and does that replica run?"
                self._note_hindrance(server, f"cannot join by way of {server} ({failure_text(error)}): {what}")
            except _NotAdmitted as failure:
                self._note_hindrance(server, str(failure))
            else:
                if self._take_answer(answer, server):
                    return
                if not answer.get("elsewhere"):
                    at -= 1  # it knows the leader: no need to ask another
                    pause_s = AGAIN_S if answer.get("begun") else PAUSE_S
            await asyncio.sleep(pause_s)

    def _take_answer(self, answer: dict[str, Any], server: Address) -> bool:
        """Takes an answer. Returns whether it was final."""
        if answer.get("refused"):
            self._handler.fail(ExitCode.REMOVED if answer.get("removed") else ExitCode.REFUSED, str(answer["say"]))
            return True
        for text in answer.get("servers", ()):
            self._add_server(text)
        if not answer.get("elsewhere"):
            self._hindrances.clear()  # this is the leader's answer
        if not answer.get("done"):
            if not answer.get("begun"):
                self._note_hindrance(server, f"the group answers: {answer.get('say')}")
            return False
        admission = Admission.decode(answer["admission"])
        if admission is None:
            raise ProtocolError(f"{server} has sent no admission")
        self._handler.admitted(admission)
        return True

    async def _ask(self, server: Address) -> dict[str, Any]:
        identities = self._credentials.identities(server)
        identity = identities[self._tries % len(identities)]
        self._tries += 1
        connection = AdminConnection(self._outgoing, identity, str(server))
        async with asyncio.timeout(ANSWER_S):
            try:
                await dial(self._loop, server, connection, identity, relayed=server in self._relayed)
                self._check_group(await connection.welcome(), server)
                self._check_status(await connection.ask("status"), server)
                answer = await connection.ask("members.join", *self._arguments)
            except Relayed as error:
                self._relayed.add(server)
                raise _NotAdmitted(str(error)) from None
            except NotAuthenticated as error:
                raise NotAuthenticated(NOT_SHARED) if error is connection.error else error from None
            except DThreadingError as error:
                raise _NotAdmitted(str(error)) from None
            finally:
                connection.disconnect()
        if not isinstance(answer, dict):
            raise _NotAdmitted(f"{server} does not know how to let a replica in: is it an older version?")
        return answer

    def _check_group(self, welcome: Welcome, server: Address) -> None:
        if not welcome.cluster:
            raise _NotAdmitted(
                f"{server} is itself in no group yet, so there is nothing to join: start a group first"
                " (dthreading-server without --join), or give the address of a replica that is in one"
            )
        if self._cluster and welcome.cluster != self._cluster:
            raise _OtherGroup(
                f"{self._directory} belongs to the group {self._cluster}, and that leads to the group"
                f" {welcome.cluster}: give an empty --data-dir to join that one"
            )
        self._has_reached_group = True

    def _check_status(self, about: Any, server: Address) -> None:
        """Checks a replica's status: a durable replica may join only a durable group, and likewise for `--memory`."""
        about = about if isinstance(about, dict) else {}
        ids = dict(zip(about.get("servers", ()), about.get("ids", ()), strict=False))
        self.disk_lost = "" if self._replica else str(ids.get(self._address, ""))
        durable = about.get("durable", True)
        if durable is not self._memory:
            return
        if durable:
            message = (
                f"{server} and its group keep their state on disk, and this replica was started with --memory: it would"
                " forget its promises with each restart; give it a --data-dir"
            )
        else:
            message = (
                f"{server} and its group keep nothing on disk (--memory), and this replica was started with a data"
                f" directory, {self._directory}, which would promise what the group does not keep: start it with"
                " --memory, or join a group that is durable"
            )
        raise _OtherGroup(message)

    def _note_hindrance(self, server: Address, message: str) -> None:
        if self._replica and server in self._incompatible and message != self._hindrances.get(server):
            log.warning("%s. This replica goes on as its directory says", message)
        self._hindrances[server] = message


class _NotAdmitted(Exception):
    """The request failed; the text says why, for people."""


class _OtherGroup(_NotAdmitted):
    """The request can never succeed: the address belongs to another group."""
