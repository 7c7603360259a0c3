# SPDX-License-Identifier: Apache-2.0
"""Client programs that block or deadlock, and a plain HTTP reader and a reverse proxy for the status page."""

import contextlib
import http.client
import http.server
import json
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

from dthreading.wire.messages import Call, Close
from tests.cluster import Cluster
from tests.command_runner import run
from tests.raw_client import Raw
from tests.system.programs import PATIENCE_S, Programs

ENCRYPTED = ("--page", "127.1:0")
"""A name for loopback that a replica does not treat as local."""

KEEPER = """
    import subprocess
    with threading.Lock(name="ledger"):
        say("holds")
        subprocess.run(["cat"])  # keeps them waiting
"""

BETWEEN = """
    with threading.Lock(name="stock"):
        say("holds")
        threading.Lock(name="ledger").acquire()
"""

CROWD = """
    def sell():
        threading.Lock(name="stock").acquire()
    for _ in range(40):
        threading.Thread(target=sell, daemon=True).start()
    told()
"""

CROSSING = """
    with threading.Lock(name=sys.argv[1]):
        say("holds")
        told()
        with threading.Lock(name=sys.argv[2]):  # never
            pass
"""


def line_of(programs: Programs, script: str, words: str) -> str:
    lines = (programs.folder / script).read_text().splitlines()
    return f"{script}:{next(at for at, line in enumerate(lines, 1) if words in line)}"


def forty_wait(group: Cluster, programs: Programs) -> str:
    """Forty threads wait for a program that waits for another, each on its own replica. Returns the blocking line."""
    first, second, third = group.servers.split(",")
    programs(KEEPER, script="report", DTHREADING_SERVERS=first).hears("holds")
    programs(BETWEEN, script="restock", DTHREADING_SERVERS=second).hears("holds")
    programs(CROWD, script="worker", DTHREADING_SERVERS=third)
    return line_of(programs, "report.py", "# keeps them waiting")


def two_cross(programs: Programs, left: str = "left", right: str = "right") -> str:
    """Two programs deadlock on two locks. Returns the line at which they wait."""
    both = [programs(CROSSING, *names, script="cross") for names in ((left, right), (right, left))]
    for program in both:
        program.hears("holds")
    for program in both:
        program.tell()
    return line_of(programs, "cross.py", "# never")


@contextlib.contextmanager
def holding(group: Cluster, *names: str, namespace: str = "test", label: str = "raw") -> Iterator[Raw]:
    """A session that holds these locks and sends no keepalives."""
    with group.client(timeout_s=PATIENCE_S) as raw:
        raw.open(600_000, namespace, label)
        for name in names:
            handle = raw.attach("Lock", name, namespace=namespace)
            if handle % 100 == 0 or name is names[-1]:
                raw.call(handle, "acquire", True, 1)
            else:
                raw.number += 1
                raw.say(Call(raw.session, 0, raw.number, handle, "acquire", (True, 1), False))
        try:
            yield raw
        finally:
            raw.say(Close(raw.session))
            group.until(lambda: not group.leader().ask("sessions", raw.session))


@contextlib.contextmanager
def piled_up(group: Cluster) -> Iterator[None]:
    """A queue "jobs" with 27 items, one more that is taken, and one that has failed."""
    with group.client(timeout_s=PATIENCE_S) as dying, group.client(timeout_s=PATIENCE_S) as working:
        dying.open(600_000)
        jobs = dying.attach("Queue", "jobs", 0, True, 1)
        for _ in range(28):
            dying.call(jobs, "put", True, b"item")
        dying.call(jobs, "get", True)
        dying.call(jobs, "put", True, b"item")  # which acknowledges the get
        dying.say(Close(dying.session))
        group.until(lambda: not group.leader().ask("sessions", dying.session))
        working.open(600_000)
        working.call(working.attach("Queue", "jobs", 0, True, 1), "get", True)
        try:
            yield
        finally:
            working.say(Close(working.session))
            for name in ("jobs", "jobs.failed"):
                group.leader().ask("delete", "test", name)


def typed(environment: dict[str, str], *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = run(["-m", "dthreading.commands", *words], environment)
    assert done.returncode == code, done.stderr
    return done


def address(environment: dict[str, str], *words: str) -> str:
    return typed(environment, "page", "--print", *words).stdout.strip()


@contextlib.contextmanager
def get(url: str, path: str, tls: ssl.SSLContext | None = None, **headers: str) -> Iterator[http.client.HTTPResponse]:
    """Sends a GET request, with the key or ticket in that URL if it has one."""
    parts = urlsplit(url)
    if tls is None:
        connection = http.client.HTTPConnection(parts.netloc, timeout=PATIENCE_S)
    else:
        connection = http.client.HTTPSConnection(parts.netloc, timeout=PATIENCE_S, context=tls)
    with contextlib.closing(connection):
        connection.request(
            "GET", path, headers={"Authorization": f"Bearer {parts.fragment.partition('=')[2]}", **headers}
        )
        with connection.getresponse() as answer:
            yield answer


def status_of(url: str, path: str, tls: ssl.SSLContext | None = None, **headers: str) -> int:
    with get(url, path, tls, **headers) as answer:
        return answer.status


def seen(url: str, wanted: Callable[[Any], object] = bool, query: str = "", tls: ssl.SSLContext | None = None) -> Any:
    """Returns the first overview for which `wanted` is true."""
    ends_s, overview = time.monotonic() + PATIENCE_S, None
    while time.monotonic() < ends_s:
        with get(url, f"/overview?{query}", tls) as answer:
            assert answer.status == 200
            while time.monotonic() < ends_s and (line := answer.readline()):
                if wanted(overview := json.loads(line)):
                    return overview
    raise TimeoutError(f"it is still {overview}")


@contextlib.contextmanager
def reverse_proxy(target: str, prefix: str) -> Iterator[tuple[str, list[str]]]:
    """Serves the page at `target` below a path. Yields the proxy's address, and the list of other requested paths."""
    refused: list[str] = []

    class Forwarder(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not self.path.startswith(f"{prefix}/"):
                refused.append(self.path)
                self.send_error(404)
                return
            path = self.path.removeprefix(prefix)
            with contextlib.suppress(ConnectionError), get(target, path, **dict(self.headers)) as answer:
                self.send_response_only(answer.status)
                for name, value in answer.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                while part := answer.read1():
                    self.wfile.write(part)

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Forwarder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}{prefix}/", refused
        finally:
            server.shutdown()
