# SPDX-License-Identifier: Apache-2.0
"""The client beside the real debugpy, freezegun and gevent, each with an embedded group that is not running yet."""

import importlib.util
import itertools
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster import ROOT
from tests.system.programs import PATIENCE_S, Programs, temporary_home, unconfigured_environment

pytestmark = pytest.mark.deep


def needs(package: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(importlib.util.find_spec(package) is None, reason=f"{package} is not installed")


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Programs]:
    with temporary_home() as home, Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path) as programs:
        yield programs


class Editor:
    """An editor's side of the Debug Adapter Protocol."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._numbers = itertools.count(1)
        self._received: list[dict[str, Any]] = []

    def send(self, command: str, **arguments: object) -> int:
        number = next(self._numbers)
        body = json.dumps({"seq": number, "type": "request", "command": command, "arguments": arguments}).encode()
        self._stream.write(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
        self._stream.flush()
        return number

    def wait_for(self, field: str, value: object) -> Any:
        """Return the body of the first message whose field has that value."""
        while not (found := [message for message in self._received if message.get(field) == value]):
            _, length = self._stream.readline().split()
            self._stream.readline()
            self._received.append(json.loads(self._stream.read(int(length))))
        return found[0].get("body")

    def ask(self, command: str, **arguments: object) -> Any:
        return self.wait_for("request_seq", self.send(command, **arguments))


DEBUGGED = """
    import debugpy
    debugpy.configure(subProcess=False)
    say(debugpy.listen(("127.0.0.1", 0))[1])
    debugpy.wait_for_client()
    jobs = queue.Queue(name="jobs")
    jobs.put("report")
    debugpy.breakpoint()
    say(jobs.get())
"""


@needs("debugpy")
def test_debugger_attaches_after_import_and_its_console_makes_calls(start: Programs) -> None:
    """The call that waits is woken by the client's thread, which must not stop with the program."""
    program = start(DEBUGGED, options=("-Xfrozen_modules=off",))
    address = "127.0.0.1", int(program.hears())
    with socket.create_connection(address, PATIENCE_S) as connection, connection.makefile("rwb") as stream:
        editor = Editor(stream)
        editor.ask("initialize", adapterID="python", pathFormat="path")
        editor.send("attach", justMyCode=False, subProcess=False)
        editor.wait_for("event", "initialized")
        editor.ask("configurationDone")
        thread = editor.wait_for("event", "stopped")["threadId"]
        frame = editor.ask("stackTrace", threadId=thread)["stackFrames"][0]["id"]
        expression = "jobs.qsize(), threading.Event(name='never').wait(0.5), jobs.qsize()"
        assert editor.ask("evaluate", expression=expression, frameId=frame)["result"] == "(1, False, 1)"
        editor.ask("continue", threadId=thread)
        program.hears("report")


FROZEN = """
from freezegun import freeze_time
with freeze_time("2020-03-01"):
    import dthreading
    print(dthreading.Event(name="never").wait(0.1))
print(dthreading.Event(name="never").wait(0.1))
"""


@needs("freezegun")
def test_timeouts_expire_if_import_was_under_frozen_clock(start: Programs) -> None:
    start.run(["-c", FROZEN]).ends(says=("False", "False"), complains=None)  # msgpack warns of the fake `datetime`


PARTLY_GREEN = """
import sys
from gevent import monkey
monkey.patch_all(**{sys.argv[1]: False})
import dthreading
try:
    with dthreading.Lock(name="report"):
        print("works")
except dthreading.GroupUnreachable as error:
    print(error)
"""


@needs("gevent")
@pytest.mark.parametrize(
    ("unpatched", "outcome"),
    [
        ("subprocess", "works"),
        ("time", "works"),
        ("thread", "works"),
        ("select", "gevent or eventlet has patched threads but not select: patch both before the import"),
    ],
)
def test_gevent_with_one_module_unpatched_works_or_is_refused(start: Programs, unpatched: str, outcome: str) -> None:
    start.run(["-c", PARTLY_GREEN, unpatched]).ends(says=(outcome,), complains=None)  # a slow start is logged


POLLS = """
import {library}
{patch}
import dthreading
flags, done = dthreading.Dict(name="flags"), []
flags["stop"] = False
{library}.{spawn_later}(0.5, done.append, True)
while not done:
    flags["stop"]  # answered from the cache, without a wait
"""


@pytest.mark.parametrize(
    ("library", "patch", "spawn_later"),
    [
        pytest.param("gevent", "import gevent.monkey as m; m.patch_all(thread=False)", "spawn_later", id="gevent"),
        pytest.param("eventlet", "eventlet.monkey_patch()", "spawn_after", id="eventlet"),
    ],
)
def test_loop_of_reads_lets_green_threads_run(start: Programs, library: str, patch: str, spawn_later: str) -> None:
    if importlib.util.find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    program = POLLS.format(library=library, patch=patch, spawn_later=spawn_later)
    start.run(["-c", program], DTHREADING_LEASE=600).ends(complains=None)
