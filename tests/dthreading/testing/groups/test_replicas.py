# SPDX-License-Identifier: Apache-2.0
"""Starting and ending the process of one replica, with a small program in the place of the server."""

import contextlib
import os
import signal
import socket

import pytest

from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.replicas import GroupSettings, Loopback, Replica, replica_environment

SERVER = """
import signal, sys
if "--bad" in sys.argv:
    sys.exit("no such option")
print("started", file=sys.stderr, flush=True)
print(*sys.argv[3:], flush=True)
signal.pause()
"""


@pytest.fixture
def site():
    with contextlib.closing(Loopback("r1")) as made:
        yield made


@pytest.fixture
def replica(site):
    with Reaper() as reaper:
        (reaper.folder / "server.py").write_text(SERVER)
        settings = GroupSettings(
            keeper=reaper,
            directory=reaper.folder,
            environment=dict(os.environ),
            options=(),
            memory=True,
            has_secret=False,
            secret_file=reaper.folder / "secret",
            formed_with="a:1,b:1,c:1",
        )
        made = Replica(settings, 1, site)
        made.program = "server"
        yield made
    made.forget()


def test_loopback_refuses_connections_except_while_replica_listens(site):
    address = "127.0.0.1", int(site.address.rpartition(":")[2])
    for _ in range(2):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        with site.listening() as listener:
            listener.listen()
            socket.create_connection(address).close()


def test_founder_gets_cluster_option_and_learner_join_option(replica):
    assert replica.start().ready_line == "--cluster a:1,b:1,c:1 --memory"
    replica.kill()
    replica.joins = "a:1"
    assert replica.start().ready_line == "--join a:1 --memory"
    assert replica.log() == "started\nstarted\n"


def test_stop_ends_paused_process(replica):
    replica.start().signal(signal.SIGSTOP)
    assert replica.alive
    assert replica.stop() == -signal.SIGTERM
    assert not replica.alive


def test_failed_start_raises_with_log(replica):
    replica.options = ("--bad",)
    with pytest.raises(RuntimeError, match="r1 ended with code 1\nno such option"):
        replica.start()


def test_environment_lacks_settings_of_clients(monkeypatch):
    monkeypatch.setenv("DTHREADING_SERVERS", "a:1")
    monkeypatch.setenv("PYTHONPATH", "/srv/shop")
    assert "DTHREADING_SERVERS" not in replica_environment()
    assert replica_environment()["PYTHONPATH"].endswith("/srv/shop")
