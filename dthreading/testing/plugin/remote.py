# SPDX-License-Identifier: Apache-2.0
"""Gives other processes of the same test run control of the group: the workers of pytest-xdist, and forked tests.

`GroupServer` runs in the process that started the group. `RemoteGroup` offers the methods of `Group` anywhere else on
this host, also in its network namespaces. Requests and replies are lines of JSON on a Unix socket.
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
from dthreading.testing.relay import copy_both_ways

__all__ = ["GroupServer", "RemoteGroup", "RemoteReplica"]

GROUP_METHODS: Final = frozenset({
    "start", "stop", "kill", "restart", "pause", "resume", "grow", "replace", "partition", "cut", "delay", "heal",
    "leader", "slow_disk", "need_links", "keep_members", "drop_members",
})  # fmt: skip
"""The methods of a group that may be called remotely."""

PARTIES_METHODS: Final = frozenset({"come", "leave", "gather", "gone"})

ERRORS: Final = {kind.__name__: kind for kind in (NotHere, TimeoutError, ValueError, AssertionError, TypeError)}
"""The exceptions that keep their class in the caller; all others become RuntimeError."""


class GroupServer:
    """Serves the group to other processes, and gives its replicas to one test at a time.

    Several workers may be in the same test, as with `--dist=each`: they have the group together.
    """

    def __init__(self, group: Group) -> None:
        self.path = group.directory / "ctl"
        self.parties = Parties()
        self.passage = 0
        """A loopback port of this host, which workers on other machines reach through this server."""
        self._group = group
        self._released = threading.Condition()
        self._test = ""
        self._users = 0
        self._ended: dict[str, str] = {}
        """The replicas that were killed or stopped in this test, each with the worker that did it."""
        server = self

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                with contextlib.suppress(OSError):  # the client has gone
                    for line in self.rfile:
                        server.serve(line, self)

        self._server = socketserver.ThreadingUnixStreamServer(str(self.path), Handler)
        self._server.daemon_threads = True
        self._server.block_on_close = False
        threading.Thread(target=self._server.serve_forever, args=(0.1,), name="dthreading-control", daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def serve(self, line: bytes, handler: socketserver.StreamRequestHandler) -> None:
        """Executes one request, and writes the reply."""

        def answer(value: Any) -> None:
            handler.wfile.write(json.dumps(value, default=_to_json).encode() + b"\n")

        try:
            method, arguments, named, worker = json.loads(line, object_hook=self._from_json)
            if method == "take":
                with self.in_hand(*arguments):
                    answer(None)
                    handler.rfile.readline()  # until it is done, or has died
                answer(None)
            elif method == "pass":
                with socket.create_connection(("127.0.0.1", self.passage)) as upstream:
                    answer(None)
                    copy_both_ways(handler.connection, upstream)
            elif method in {"kill", "stop"}:
                answer(self._kill_or_stop(method, arguments, worker))
            else:
                answer(self._call(method, arguments, named))
        except Exception as error:  # noqa: BLE001 - re-raised in the client
            answer({"error": type(error).__name__, "says": str(error)})

    def _call(self, method: str, arguments: list[Any], named: dict[str, Any]) -> Any:
        match method:
            case "replicas":
                return [[replica.name, replica.address] for replica in self._group.replicas]
            case "deeds":
                return self._group.deeds
            case "alive":
                return self._group.find(*arguments).alive
            case "log":
                return self._group.find(*arguments).log()
        if method in PARTIES_METHODS:
            return getattr(self.parties, method)(*arguments)
        if method not in GROUP_METHODS:
            raise ValueError(f"a group cannot {method!r}")
        return getattr(self._group, method)(*arguments, **named)

    def _kill_or_stop(self, method: str, replicas: list[Replica | str], worker: str) -> Any:
        """Kills or stops replicas. Refuses if several workers, running the same line, would together end a majority."""
        chosen = {self._group.find(replica).name for replica in replicas or self._group.replicas}
        with self._released:
            alive = {replica.name for replica in self._group.replicas if replica.alive}
            others = sorted(name for name, by in self._ended.items() if by != worker and name not in alive)
            if others and 2 * len(alive - chosen) <= len(self._group.replicas):
                raise ValueError(
                    f"no majority would be left, since another worker has ended {' and '.join(others)}: all workers run"
                    " this test (--dist=each), so let one of them do what is to be done to the group"
                )
            self._ended |= dict.fromkeys(chosen, worker)
            return self._call(method, replicas, {})

    def _from_json(self, value: dict[str, Any]) -> Any:
        return self._group.find(value["replica"]) if "replica" in value else value

    @contextlib.contextmanager
    def in_hand(self, test: str) -> Iterator[None]:
        """As `Group.in_hand`, after waiting until no other test has the group."""
        with self._released:
            self._released.wait_for(lambda: not self._users or self._test == test)
            if not self._users:
                self._group.put_back()
                self._ended.clear()
            self._test = test
            self._users += 1
        try:
            yield
        finally:
            with self._released:
                self._users -= 1
                self._released.notify_all()  # first, so that they also wake if the restore fails
                if not self._users:
                    self._group.put_back()


def _to_json(replica: Replica | RemoteReplica) -> dict[str, str]:
    """The JSON form of a replica."""
    return {"replica": replica.name}


class RemoteReplica:
    """A replica of a `RemoteGroup`, which has one such object for each name."""

    def __init__(self, group: RemoteGroup, name: str, address: str) -> None:
        self._group = group
        self.name = name
        self.address = address

    def __repr__(self) -> str:
        return f"<Replica {self.name} at {self.address}>"

    @property
    def alive(self) -> bool:
        """Whether its process exists, running or paused."""
        return bool(self._group.tell("alive", self.name))

    def log(self) -> str:
        """What it has logged so far, over all its starts."""
        return str(self._group.tell("log", self.name))


class RemoteGroup:
    """The client of a `GroupServer`. Concurrent requests use separate connections, so none waits for another."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._idle: list[Any] = []
        self._known: dict[str, RemoteReplica] = {}

    def __getattr__(self, method: str) -> Any:
        if method not in GROUP_METHODS:
            raise AttributeError(method)
        return functools.partial(self.tell, method)

    @property
    def replicas(self) -> list[RemoteReplica]:
        """All replicas, running or not."""
        return [
            self._known.setdefault(name, RemoteReplica(self, name, address)) for name, address in self.tell("replicas")
        ]

    @property
    def address(self) -> str:
        """The addresses of all replicas, in the form of DTHREADING_SERVERS."""
        return ",".join(replica.address for replica in self.replicas)

    @property
    def deeds(self) -> list[str]:
        """What the current test has done to the replicas."""
        return list(self.tell("deeds"))

    def wait_until_ready(self) -> RemoteReplica:
        """Waits until a majority has a leader, and returns that."""
        leader: RemoteReplica = until(lambda: self.tell("leader"), self.replicas)
        return leader

    @contextlib.contextmanager
    def in_hand(self, test: str) -> Iterator[None]:
        """Keeps other tests from controlling the replicas meanwhile."""
        with self._connect() as stream:
            self._request(stream, "take", test)
            try:
                yield
            finally:
                self._request(stream, "done")  # answered once the group is restored

    def passage(self) -> socket.socket:
        """A connection to the server's `passage`."""
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.connect(self._path)
            with connection.makefile("rwb", buffering=0) as stream:
                self._request(stream, "pass")
        except BaseException:
            connection.close()
            raise
        return connection

    def tell(self, method: str, *arguments: Any, **named: Any) -> Any:
        """Sends a request to the server, and returns its reply."""
        try:
            stream = self._idle.pop()
        except IndexError:
            stream = self._connect()
        try:
            answer = self._request(stream, method, *arguments, **named)
        except BaseException:  # after a timeout or Ctrl-C its answer may still come, and would be the next one's
            stream.close()
            raise
        self._idle.append(stream)
        return answer

    def close(self) -> None:
        for stream in self._idle:
            stream.close()

    def _connect(self) -> Any:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(self._path)
            return connection.makefile("rwb")

    def _request(self, stream: Any, method: str, *arguments: Any, **named: Any) -> Any:
        worker = f"{socket.gethostname()}:{os.getpid()}"
        stream.write(json.dumps([method, arguments, named, worker], default=_to_json).encode() + b"\n")
        stream.flush()
        line = stream.readline()
        if not line:
            raise ConnectionError("the process that started the group has ended")
        return json.loads(line, object_hook=self._from_json)

    def _from_json(self, value: dict[str, str]) -> RemoteReplica:
        if "error" in value:
            raise ERRORS.get(value["error"], RuntimeError)(value["says"])
        name = value["replica"]
        return self._known.get(name) or next(one for one in self.replicas if one.name == name)
