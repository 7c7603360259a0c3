# SPDX-License-Identifier: Apache-2.0
"""A release that Ctrl-C interrupts while the embedded replica is stopped happens when the replica continues."""

import os
import signal
from pathlib import Path

import pytest

from tests.system.programs import Programs, processes_with, state_of, temporary_home, unconfigured_environment, until

PROGRAM = """
    from dthreading._client.transport.client import Client

    def interrupt(*_):  # as Ctrl-C does while the release is being submitted
        Client._submit = submit
        raise KeyboardInterrupt

    submit = Client._submit
    lock = threading.{kind}(name="books")
    lock.acquire()
    say("holds")
    told()
    Client._submit = interrupt
    try:
        lock.release()
    except KeyboardInterrupt:
        say("interrupted")
    told()
    while lock.locked():
        time.sleep(0.01)
    with lock:
        say("holds again")
    say(lock.locked())
"""


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_release_stays_queued(kind: str, tmp_path: Path) -> None:
    with temporary_home() as home, Programs(unconfigured_environment(home, DTHREADING_LEASE="1"), tmp_path) as start:
        program = start(PROGRAM.format(kind=kind))
        program.hears("holds")
        (replica,) = processes_with("--embedded", str(home))
        os.kill(replica, signal.SIGSTOP)
        try:
            until(lambda: state_of(replica) == "T")
            program.tell()
            program.hears("interrupted")
        finally:
            os.kill(replica, signal.SIGCONT)
        assert "may still be held" not in program.complaints()
        program.tell()
        program.ends(says=("holds again", "False"), complains=None)
