# SPDX-License-Identifier: Apache-2.0
"""The HTTP server for metrics: every request gets one response, and none harms the daemon's event loop."""

import asyncio
import random
import socket
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import pytest

from replicas.daemon.process.loop import Loop
from replicas.daemon.sockets import http_server
from replicas.daemon.sockets.http_server import HttpRequest, HttpServer, Response

Place = tuple[str, int]


def run_scenario(scenario: Callable[[Place], Awaitable[None]]) -> None:
    """Runs the scenario against a server with three pages, on the daemon's loop."""

    async def good(request: HttpRequest) -> Response:
        return Response.text(HTTPStatus.OK, f"good {request.headers.get('accept', '')}")

    async def bad(_: HttpRequest) -> Response:
        raise RuntimeError("a bug of ours")

    async def whole() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            served = HttpServer({"/good": good, "/bad": bad})
            await served.open(listening)
            await scenario(listening.getsockname())
            served.close()

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(whole())


async def response_to(place: Place, request: bytes, *, ends: bool = False) -> bytes:
    """Sends these bytes, and returns the whole response."""
    reader, writer = await asyncio.open_connection(*place)
    writer.write(request)
    if ends:
        writer.write_eof()
    answer = await asyncio.wait_for(reader.read(), 60)
    writer.close()
    return answer


REQUESTS = {
    b"GET /good HTTP/1.1\r\nHost: x\r\nAccept: text/plain\r\n\r\n": (200, b"good text/plain\n"),
    b"GET /good?from=here HTTP/1.0\r\n\r\n": (200, b"good \n"),
    b"HEAD /good HTTP/1.1\r\n\r\n": (200, b""),
    b"GET / HTTP/1.1\r\n\r\n": (404, b"there are /good, /bad\n"),
    b"POST /good HTTP/1.1\r\nContent-Length: 60000\r\n\r\n" + bytes(60_000): (405, b"the method must be GET\n"),
    b"GET http://elsewhere/good HTTP/1.1\r\n\r\n": (400, b"this is not an HTTP/1.1 request\n"),
    b"\x16\x03\x01\x02\x00\x01\r\n\r\n": (400, b"this is not an HTTP/1.1 request\n"),
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n": (400, b"this is not an HTTP/1.1 request\n"),
    b"GET /good HTTP/1.1\r\nX: " + b"x" * 9000: (431, b"a request has 8192 bytes at most\n"),
}


def test_each_request_gets_expected_status_and_body() -> None:
    async def scenario(place: Place) -> None:
        for request, (status, body) in REQUESTS.items():
            head, _, came = (await response_to(place, request)).partition(b"\r\n\r\n")
            assert (head.split()[1], came) == (str(status).encode(), body), request[:60]
            length = next(line for line in head.split(b"\r\n") if line.startswith(b"Content-Length"))
            assert request.startswith(b"HEAD") or int(length.split()[1]) == len(body)
        assert b" 400 " in await response_to(place, b"GET /good HTT", ends=True)
        assert await response_to(place, b"", ends=True) == b"", "somebody looked whether the port is open"

    run_scenario(scenario)


def test_random_bytes_do_not_break_server() -> None:
    """Some inputs resemble requests. Each connection ends, with an HTTP response or none."""
    rng = random.Random(5)
    pieces = [piece for request in REQUESTS for piece in request[:99].split(b" ")]

    async def scenario(place: Place) -> None:
        for _ in range(300):
            noise = [rng.choice(pieces) if rng.random() < 0.7 else rng.randbytes(rng.randrange(40)) for _ in range(5)]
            answer = await response_to(place, b" ".join(noise), ends=True)
            assert not answer or answer.startswith(b"HTTP/1.1 ")
        assert b"good" in await response_to(place, b"GET /good HTTP/1.1\r\n\r\n")

    run_scenario(scenario)


def test_handler_error_returns_500_for_that_request_only() -> None:
    async def scenario(place: Place) -> None:
        assert b" 500 " in await response_to(place, b"GET /bad HTTP/1.1\r\n\r\n")
        assert b"good" in await response_to(place, b"GET /good HTTP/1.1\r\n\r\n")

    run_scenario(scenario)


def test_idle_connections_get_408_and_excess_connections_503(monkeypatch: pytest.MonkeyPatch) -> None:
    """Silent connections time out, and those over the limit are refused at once."""
    monkeypatch.setattr(http_server, "REQUEST_S", 1.0)

    async def scenario(place: Place) -> None:
        silent = [await asyncio.open_connection(*place) for _ in range(http_server.VISITS_MAX)]
        assert b" 503 " in await response_to(place, b"")
        for reader, writer in silent:
            assert b" 408 " in await reader.read()
            writer.close()
        while b" 503 " in await response_to(place, b"GET /good HTTP/1.1\r\n\r\n"):
            pass  # the last of them are still on their way out

    run_scenario(scenario)


def test_visitor_that_still_sends_after_the_response_gets_no_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    """A reset would fail its upload, or discard the response before it is read."""
    monkeypatch.setattr(http_server, "WRITE_S", 600)

    def visit(place: Place) -> None:
        with socket.create_connection(place, timeout=60) as visitor, visitor.makefile("rb") as responses:
            visitor.sendall(b"POST /good HTTP/1.1\r\nContent-Length: 5\r\n\r\n")
            assert responses.read().startswith(b"HTTP/1.1 405 ")
            for _ in range(5):
                visitor.sendall(b"x")
            assert visitor.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0

    run_scenario(lambda place: asyncio.to_thread(visit, place))
