# SPDX-License-Identifier: Apache-2.0
"""Control of the group from another process of the test run."""

import contextlib
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from dthreading.testing import NotHere
from dthreading.testing.plugin.group_server import GroupServer
from dthreading.testing.plugin.remote import RemoteGroup
from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


def test_workers_killing_leader_do_not_destroy_majority(pytester: pytest.Pytester) -> None:
    """Each kills the leader that it finds. Without a majority all would hang, with no error."""
    killing = """
def test_kills(dthreading_group, worker_barrier):
    worker_barrier.wait()  # a worker that comes when the other one has gone finds the group whole
    with dthreading.Lock(name="orders"):
        dthreading_group.kill(dthreading_group.wait_until_ready())
"""
    said = run(pytester, killing, "--dthreading=3", "--dist=each", "--tx=2*popen", passed=1, failed=1)
    assert "no majority would be left, since another worker has ended r" in said


class OneReplica:
    """What a `GroupServer` needs of a group, without a process."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.replicas = [SimpleNamespace(name="r1", address="a:1", alive=True)]

    def find(self, replica):
        return {"r1": self.replicas[0]}[getattr(replica, "name", replica)]

    def leader(self):
        return self.replicas[0]

    def kill(self, replica) -> None:
        replica.alive = False

    def put_back(self) -> None:
        self.replicas[0].alive = True

    def need_links(self) -> None:
        raise NotHere("it has no links")


@pytest.fixture
def remote():
    with (
        tempfile.TemporaryDirectory() as folder,  # `tmp_path` may be too long for a socket
        contextlib.closing(GroupServer(OneReplica(Path(folder)))) as server,
        contextlib.closing(RemoteGroup(str(server.path))) as group,
    ):
        yield group


def test_replica_travels_by_name_and_group_is_restored_after_test(remote) -> None:
    with remote.in_hand("test"):
        leader = remote.wait_until_ready()
        assert remote.replicas == [leader]
        remote.kill(leader)
        assert not leader.alive
    assert leader.alive


def test_known_error_keeps_its_class_and_others_become_runtime_error(remote) -> None:
    with pytest.raises(NotHere, match="it has no links"):
        remote.need_links()
    with pytest.raises(RuntimeError, match="mars"):
        remote.kill("mars")
    with pytest.raises(ValueError, match="a group cannot 'close'"):
        remote.request("close")
    assert remote.address == "a:1"


def test_kill_refuses_a_keyword_instead_of_ending_every_replica(remote) -> None:
    with remote.in_hand("test"):
        leader = remote.wait_until_ready()
        with pytest.raises(Exception, match="unexpected keyword argument 'victim'"):
            remote.kill(victim=leader)
        assert leader.alive
