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

def look_up():
    resolve.endpoints("localhost:1")
    threading.main_thread().join()  # no fork waits for glibc to free the resolver of a thread that exits

sys.addaudithook(pause_import)
os.register_at_fork(before=forking.set)
threading.Thread(target=look_up).start()
assert importing.wait(20)
if not os.fork():
    signal.alarm(20)
    print(bool(resolve.endpoints("localhost:1")), flush=True)
    os._exit(0)
os.wait()
"""

SLOW_LOOKUP = """
import os, socket, threading
from dthreading._client.discovery import resolve
from dthreading._system.modules import lazy_import

lazy_import.TIMEOUT_S = {timeout_s}
libc_lock, started, forked = threading.Lock(), threading.Event(), threading.Event()

def getaddrinfo(*_, **__):
    with libc_lock:
        started.set()
        forked.wait({lookup_s})
    return []

socket.getaddrinfo = getaddrinfo
threading.Thread(target=resolve.endpoints, args=["localhost:1"]).start()
assert started.wait(20)
if not os.fork():
    print("running" if libc_lock.locked() else "ended", flush=True)
    os._exit(0)
forked.set()
os.wait()
"""


def test_child_forked_during_first_lookup_can_look_up_names() -> None:
    done = run(["-c", PROGRAM], {})
    assert done.stdout == "True\n", done.stderr


def test_fork_waits_for_a_lookup_in_progress() -> None:
    done = run(["-c", SLOW_LOOKUP.format(timeout_s=600, lookup_s=0.5)], {})
    assert done.stdout == "ended\n", done.stderr


def test_fork_goes_on_if_a_lookup_hangs() -> None:
    done = run(["-c", SLOW_LOOKUP.format(timeout_s=0.01, lookup_s=None)], {})
    assert done.stdout == "running\n", done.stderr
