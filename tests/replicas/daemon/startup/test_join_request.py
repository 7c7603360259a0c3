# SPDX-License-Identifier: Apache-2.0
"""A learner's join request never fails silently: whatever stops it is reported."""

import asyncio
import contextlib
import socket
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import Certificates, Keys
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import QueryAnswer, Welcome
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings import options as options_module
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.credentials import Credentials, IssuedFiles
from replicas.daemon.sockets.streams import Server
from replicas.daemon.startup.joining import JoinRequest
from replicas.replica.members import member_requests
from replicas.replica.members.member_requests import wait
from tests.replicas.daemon.certificate_authority import Authority
from tests.replicas.daemon.harness import ManualLoop, Running


class Handler:
    """A handler that these tests never expect to be called."""

    def on_admitted(self, admission: object) -> None:
        raise AssertionError("nobody was admitted")

    def fail(self, code: object, message: str) -> None:
        raise AssertionError(message)

    def has_leader(self) -> bool:
        return False


@pytest.mark.parametrize(
    "answer",
    [
        {"done": True, "admission": b"not one"},
        {"done": True},
        {"refused": True},
        {"done": False, "say": "wait", "servers": ("nonsense",)},
    ],
)
def test_malformed_join_answer_is_reported_as_error(
    answer: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request must not stop silently, which would leave the process waiting for ever."""
    options = options_module.parse(
        ["--join", "127.0.0.1:1", "--data-dir", str(tmp_path), "--listen", "127.0.0.1:2"], {}
    )

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        told: asyncio.Future[object] = loop.create_future()
        loop.set_exception_handler(lambda _, context: told.done() or told.set_result(context.get("exception")))
        join_request = JoinRequest(
            options,
            b"i",
            0,
            "",
            credentials=Credentials(None),
            outgoing=Outgoing(loop.soon),
            loop=loop,
            handler=Handler(),
        )

        async def ask(server: object) -> dict[str, Any]:
            del server
            return answer

        monkeypatch.setattr(join_request, "_ask", ask)
        join_request.start()
        error = await asyncio.wait_for(told, 10)
        assert isinstance(error, Exception)
        assert not isinstance(error, OSError)
        join_request.stop()

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(main())


def test_join_in_progress_is_not_reported_as_blocked(tmp_path: Path) -> None:
    """Every learner gets that answer. Only one that needs an operator's action counts as blocked."""
    options = options_module.parse(
        ["--join", "127.0.0.1:1", "--data-dir", str(tmp_path), "--listen", "127.0.0.1:2"], {}
    )

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        join_request = JoinRequest(
            options,
            b"i",
            0,
            "",
            credentials=Credentials(None),
            outgoing=Outgoing(loop.soon),
            loop=loop,
            handler=Handler(),
        )
        join_request._take_answer(wait("its address is another replica's"), options.join[0])
        assert "its address is another replica's" in join_request.hindrance
        join_request._take_answer(member_requests.BEGUN, options.join[0])
        assert not join_request.hindrance

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(main())


WELCOME = Welcome("a group", 1, "", ())
GO_AWAY = {"refused": True, "removed": True, "say": "go away"}


@pytest.mark.parametrize("words", [[WELCOME, QueryAnswer(1, {}), QueryAnswer(2, GO_AWAY)], [QueryAnswer(2, GO_AWAY)]])
def test_member_that_skips_challenge_is_not_trusted(words: list[Any], tmp_path: Path) -> None:
    """Otherwise a process on a member's port could refuse a learner, or admit it to another group."""

    class Impostor(Connection):
        def opened(self) -> None:
            self.on_frame = lambda _: None
            self.send_now(b"".join(frame(encode(word)) for word in words))

    async def main(listening: socket.socket) -> None:
        loop: Any = asyncio.get_running_loop()
        outgoing, impostors = Outgoing(loop.soon), []
        server = Server(loop, listening, lambda: impostors.append(Impostor(outgoing, 1000)) or impostors[-1], 1)
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        options = options_module.parse(["--join", address, "--data-dir", str(tmp_path), "--listen", "127.0.0.1:2"], {})
        credentials = Credentials(Keys.of(b"s" * 32))
        join_request = JoinRequest(
            options, b"i", 0, "", credentials=credentials, outgoing=outgoing, loop=loop, handler=Handler()
        )
        try:
            with pytest.raises(Exception, match="is not a dthreading replica"):
                await join_request._ask(options.join[0])
        finally:
            server.close()
            for impostor in impostors:
                impostor.abort()
            await asyncio.sleep(0)

    with socket.create_server(("127.0.0.1", 0)) as listening, asyncio.Runner(loop_factory=Loop) as runner:
        listening.setblocking(False)
        runner.run(main(listening))


@pytest.mark.parametrize("servers", [1, 2])
@pytest.mark.parametrize("accepts", ["secret", "certificate", "neither"])
def test_each_server_is_tried_with_each_identity(running: Running, tmp_path: Path, servers: int, accepts: str) -> None:
    authority, names, keys = Authority(tmp_path), tmp_path / "names", Keys.of(b"s" * 32)
    names.write_text("name=replica role=peer")
    issued = IssuedFiles(Certificates(str(authority.issue("replica", "127.0.0.1")), "", str(authority.file)), names)
    loop, clients, handler = running.loop, running.daemon.clients, Mock()
    clients.credentials = {
        "secret": Credentials(keys),
        "certificate": Credentials(Keys(()), issued=issued),
        "neither": Credentials(Keys.of(b"x" * 32)),
    }[accepts]
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(servers)]
        for listening in sockets:
            stack.callback(Server(loop, listening, clients.accept, 1).close)
        join = ",".join(f"127.0.0.1:{listening.getsockname()[1]}" for listening in sockets)
        options = options_module.parse(["--join", join, "--memory", "--listen", f"unix:{tmp_path}/2"], {})
        credentials = Credentials(keys, issued=issued)
        request = JoinRequest(
            options, b"i" * 16, 0, "", credentials=credentials, outgoing=clients.outgoing, loop=loop, handler=handler
        )
        for server in options.join * 3:
            task = loop.create_task(request._ask_and_decide(server))
            loop.until(task.done)
            task.result()
    is_refused = accepts == "neither"
    assert (handler.fail.called, bool(request.hindrance)) == (is_refused, is_refused), request.hindrance
    assert len(request._servers.incompatible) == (servers if is_refused else 0)


@pytest.mark.parametrize(("replica", "count"), [(0, 0), (2, 1)], ids=["newcomer", "admitted replica"])
def test_only_admitted_replica_warns_of_an_incompatible_server_and_only_once(
    tmp_path: Path, loop: ManualLoop, logged: list[str], monkeypatch: pytest.MonkeyPatch, replica: int, count: int
) -> None:
    """A newcomer exits with the reason instead."""
    options = options_module.parse(
        ["--join", "127.0.0.1:1", "--data-dir", str(tmp_path), "--listen", "127.0.0.1:2"], {}
    )
    handler = Mock()
    join_request = JoinRequest(
        options,
        b"i",
        replica,
        "",
        credentials=Credentials(None),
        outgoing=Outgoing(loop.soon),
        loop=loop,
        handler=handler,
    )
    monkeypatch.setattr(join_request, "_ask", AsyncMock(side_effect=NotAuthenticated("another secret")))
    for _ in range(2):
        loop.run_until_complete(join_request._ask_and_decide(options.join[0]))
        assert (
            sum(
                "another secret. This replica continues in the group that its data directory records" in line
                for line in logged
            )
            == count
        )
    assert handler.fail.called is (replica == 0)
