# SPDX-License-Identifier: Apache-2.0
"""A program may fork while the names of its other servers are looked up in the background."""

from tests.command_runner import run

PROGRAM = """
import os, signal, sys, threading
from dthreading._client.discovery import resolve

importing, forking = threading.Event(), threading.Event()

def pause_import(event, arguments):
    if event == "import" and arguments[0] == "stringprep":  # for the codec that getaddrinfo loads
        importing.set()
        forking.wait()

sys.addaudithook(pause_import)
os.register_at_fork(before=forking.set)
threading.Thread(target=resolve.endpoints, args=["localhost:1"]).start()
assert importing.wait(20)
if not os.fork():
    signal.alarm(20)
    print(bool(resolve.endpoints("localhost:1")), flush=True)
    os._exit(0)
os.wait()
"""


def test_child_forked_during_first_lookup_can_look_up_names() -> None:
    done = run(["-c", PROGRAM], {})
    assert done.stdout == "True\n", done.stderr
