# SPDX-License-Identifier: Apache-2.0
"""Gives other processes of the same test run control of the group: the workers of pytest-xdist, and forked tests.

`GroupServer` is beside the group, in the process that has started it. `RemoteGroup` has the methods of `Group` anywhere
else on this host, also in its network namespaces. Orders and answers are lines of JSON on a Unix socket.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import socket
import socketserver
import threading
from collections.abc import Iterator
from typing import Any, Final

from dthreading.testing import NotHere
from dthreading.testing.groups import Group, until
from dthreading.testing.groups.replicas import Replica
from dthreading.testing.plugin.parties import Parties
from dthreading.testing.relay import carry

__all__ = ["GroupServer", "RemoteGroup", "RemoteReplica"]

ORDERS: Final = frozenset({
    "start", "stop", "kill", "restart", "pause", "resume", "grow", "replace", "partition", "cut", "delay", "heal",
    "leader", "slow_disk", "need_links", "keep_members", "drop_members",
})  # fmt: skip
"""The methods of a group that may be asked for."""

OF_PARTIES: Final = frozenset({"come", "leave", "gather", "gone"})

ERRORS: Final = {kind.__name__: kind for kind in (NotHere, TimeoutError, ValueError, AssertionError, TypeError)}
"""The errors that keep their class on the way back."""


class GroupServer:
    """Serves the group to other processes, and gives its replicas to one test at a time.

    Several workers may be in the same test, as with `--dist=each`: they have the group together.
    """

    def __init__(self, group: Group) -> None:
        self.path = group.directory / "ctl"
        self.parties = Parties()
        self.passage = 0
        """A port of this host's loopback, which workers on other machines reach through this server."""
        self._group = group
        self._turn = threading.Condition()
        self._test = ""
        self._inside = 0
        self._ended: dict[str, str] = {}
        """The replicas that a worker has ended in this test, and which."""
        server = self

        class Visit(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                with contextlib.suppress(OSError):  # it has gone
                    for line in self.rfile:
                        server.obey(line, self)

        self._server = socketserver.ThreadingUnixStreamServer(str(self.path), Visit)
        self._server.daemon_threads = True
        self._server.block_on_close = False
        threading.Thread(target=self._server.serve_forever, args=(0.1,), name="dthreading-control", daemon=True).start()

    def close(self) -> None:
        """Nobody comes in any more."""
        self._server.shutdown()
        self._server.server_close()

    def obey(self, line: bytes, visit: socketserver.StreamRequestHandler) -> None:
        """Does what one process asks for."""

        def answer(value: Any) -> None:
            visit.wfile.write(json.dumps(value, default=_named).encode() + b"\n")

        try:
            order, arguments, named, worker = json.loads(line, object_hook=self._read)
            if order == "take":
                with self.in_hand(*arguments):
                    answer(None)
                    visit.rfile.readline()  # until it is done, or has died
                answer(None)
            elif order == "pass":
                with socket.create_connection(("127.0.0.1", self.passage)) as beyond:
                    answer(None)
                    carry(visit.connection, beyond)
            elif order in {"kill", "stop"}:
                answer(self._end(order, arguments, worker))
            else:
                answer(self._done(order, arguments, named))
        except Exception as error:  # noqa: BLE001 - it is raised where the order came from
            answer({"error": type(error).__name__, "says": str(error)})

    def _done(self, order: str, arguments: list[Any], named: dict[str, Any]) -> Any:
        match order:
            case "replicas":
                return [[replica.name, replica.address] for replica in self._group.replicas]
            case "deeds":
                return self._group.deeds
            case "alive":
                return self._group.find(*arguments).alive
            case "log":
                return self._group.find(*arguments).log()
        if order in OF_PARTIES:
            return getattr(self.parties, order)(*arguments)
        if order not in ORDERS:
            raise ValueError(f"a group cannot {order!r}")
        return getattr(self._group, order)(*arguments, **named)

    def _end(self, order: str, replicas: list[Replica | str], worker: str) -> Any:
        """Kills or stops replicas. Refuses if several workers, running the same line, would together end a majority."""
        chosen = {self._group.find(replica).name for replica in replicas or self._group.replicas}
        with self._turn:
            alive = {replica.name for replica in self._group.replicas if replica.alive}
            others = sorted(name for name, by in self._ended.items() if by != worker and name not in alive)
            if others and 2 * len(alive - chosen) <= len(self._group.replicas):
                raise ValueError(
                    f"no majority would be left, since another worker has ended {' and '.join(others)}: all workers run"
                    " this test (--dist=each), so let one of them do what is to be done to the group"
                )
            self._ended |= dict.fromkeys(chosen, worker)
            return self._done(order, replicas, {})

    def _read(self, said: dict[str, Any]) -> Any:
        return self._group.find(said["replica"]) if "replica" in said else said

    @contextlib.contextmanager
    def in_hand(self, test: str) -> Iterator[None]:
        """As `Group.in_hand`, when no other test has it."""
        with self._turn:
            self._turn.wait_for(lambda: not self._inside or self._test == test)
            if not self._inside:
                self._group.put_back()
                self._ended.clear()
            self._test = test
            self._inside += 1
        try:
            yield
        finally:
            with self._turn:
                self._inside -= 1
                self._turn.notify_all()  # they come once it is put back, also in vain
                if not self._inside:
                    self._group.put_back()


def _named(replica: Replica | RemoteReplica) -> dict[str, str]:
    """How a replica travels."""
    return {"replica": replica.name}


class RemoteReplica:
    """A replica, as `RemoteGroup` has it: one object a replica."""

    def __init__(self, group: RemoteGroup, name: str, address: str) -> None:
        self._group = group
        self.name = name
        self.address = address

    def __repr__(self) -> str:
        return f"<Replica {self.name} at {self.address}>"

    @property
    def alive(self) -> bool:
        """Whether its process runs, or stands still."""
        return bool(self._group.tell("alive", self.name))

    def log(self) -> str:
        """What it has logged so far, over all its starts."""
        return str(self._group.tell("log", self.name))


class RemoteGroup:
    """The client of a `GroupServer`. Each order has a connection to itself, so that no thread waits for another's."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._idle: list[Any] = []
        self._known: dict[str, RemoteReplica] = {}

    def __getattr__(self, order: str) -> Any:
        if order not in ORDERS:
            raise AttributeError(order)
        return functools.partial(self.tell, order)

    @property
    def replicas(self) -> list[RemoteReplica]:
        """All that there are, whether they run or not."""
        return [
            self._known.setdefault(name, RemoteReplica(self, name, address)) for name, address in self.tell("replicas")
        ]

    @property
    def address(self) -> str:
        """For clients, as DTHREADING_SERVERS takes it."""
        return ",".join(replica.address for replica in self.replicas)

    @property
    def deeds(self) -> list[str]:
        """What the test that has it in hand has done to it."""
        return list(self.tell("deeds"))

    def wait_until_ready(self) -> RemoteReplica:
        """Until a majority has a leader, which this returns."""
        leader: RemoteReplica = until(lambda: self.tell("leader"), self.replicas)
        return leader

    @contextlib.contextmanager
    def in_hand(self, test: str) -> Iterator[None]:
        """No other test has the replicas in hand meanwhile."""
        with self._connect() as stream:
            self._say(stream, "take", test)
            try:
                yield
            finally:
                self._say(stream, "done")  # answered when the group is as usual again

    def passage(self) -> socket.socket:
        """A connection to the server's `passage`."""
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.connect(self._path)
            with connection.makefile("rwb", buffering=0) as stream:
                self._say(stream, "pass")
        except BaseException:
            connection.close()
            raise
        return connection

    def tell(self, order: str, *arguments: Any, **named: Any) -> Any:
        """Give an order to the process that has the group; its answer."""
        try:
            stream = self._idle.pop()
        except IndexError:
            stream = self._connect()
        try:
            answer = self._say(stream, order, *arguments, **named)
        except BaseException:  # after a timeout or Ctrl-C its answer may still come, and would be the next one's
            stream.close()
            raise
        self._idle.append(stream)
        return answer

    def close(self) -> None:
        """Leave."""
        for stream in self._idle:
            stream.close()

    def _connect(self) -> Any:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(self._path)
            return connection.makefile("rwb")

    def _say(self, stream: Any, order: str, *arguments: Any, **named: Any) -> Any:
        worker = f"{socket.gethostname()}:{os.getpid()}"
        stream.write(json.dumps([order, arguments, named, worker], default=_named).encode() + b"\n")
        stream.flush()
        line = stream.readline()
        if not line:
            raise ConnectionError("the process that started the group has ended")
        return json.loads(line, object_hook=self._read)

    def _read(self, said: dict[str, str]) -> RemoteReplica:
        if "error" in said:
            raise ERRORS.get(said["error"], RuntimeError)(said["says"])
        name = said["replica"]
        return self._known.get(name) or next(one for one in self.replicas if one.name == name)
