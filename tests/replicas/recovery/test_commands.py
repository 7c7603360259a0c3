# SPDX-License-Identifier: Apache-2.0
"""Offline commands on a data directory: `--check`, and `--recover-unsafe` after the loss of a majority."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicas import cli
from replicas.objects.fence_floors import FENCE_LEAP
from replicas.replica.audits import CorruptionMark
from replicas.storage import Storage
from replicas.storage.disk import Directory
from tests.cluster import ROOT, Cluster, Node

TIMEOUT_S = 30


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    """A stopped group of three with some state."""
    with Cluster(3, directory=tmp_path / "cluster") as cluster:
        with cluster.client() as client:
            client.open(600_000)
            client.call(client.attach("Lock", "held"), "acquire", True, 1)
            queue = client.attach("Queue", "work", 0, False)
            for number in range(10):
                client.call(queue, "put", True, b"%d" % number, None)
            newest = cluster.leader().ask("status")["applied"]
        for node in cluster.nodes:
            cluster.until(lambda node=node: node.ask("status")["applied"] >= newest)
        cluster.kill()
        yield cluster


def server(*arguments: str, told: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "replicas.cli", *arguments],
        cwd=ROOT,
        input=told,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


@pytest.mark.deep
def test_check_reports_intact_directory_without_changing_it(three: Cluster, tmp_path: Path) -> None:
    node = three.nodes[0]
    before = {path.name: path.read_bytes() for path in node.data.iterdir() if path.name.startswith("log-")}
    result = server("--check", str(node.data))
    assert result.returncode == 0, result.stderr
    assert f"{node.data} is that of replica 1 of the group " in result.stdout
    assert f"1 at {node.address}, 2 at " in result.stdout
    assert "1 sessions, 2 objects, last fence " in result.stdout
    assert result.stdout.endswith("no damage was found\n")
    after = {path.name: path.read_bytes() for path in node.data.iterdir() if path.name.startswith("log-")}
    assert after == before
    nothing = server("--check", str(tmp_path / "nothing"))
    assert nothing.returncode == 2
    assert "is not a directory" in nothing.stderr
    node.start()
    assert "in use by another process" in server("--check", str(node.data)).stderr


def test_check_detects_corrupt_log_segment(three: Cluster) -> None:
    node = three.nodes[0]
    segment = next(path for path in sorted(node.data.iterdir()) if path.name.startswith("log-"))
    data = bytearray(segment.read_bytes())
    data[600:700] = bytes(100)
    segment.write_bytes(data)
    result = server("--check", str(node.data))
    assert result.returncode == 5
    assert "is damaged" in result.stderr
    assert "no damage" not in result.stdout


@pytest.mark.deep
def test_recover_unsafe_creates_new_group_from_survivor(three: Cluster, tmp_path: Path) -> None:
    """Items and holds are there, fences are far beyond the old ones, and the old group's members are refused."""
    old, survivor, _ = three.nodes
    new = tmp_path / "new"
    arguments = ("--recover-unsafe", str(survivor.data), "--listen", survivor.address)
    assert "name the new one with --data-dir" in server(*arguments).stderr
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "file").touch()
    full = server(*arguments, "--data-dir", str(tmp_path / "full"), told="lose\n")
    assert full.returncode == 2
    assert "is not empty" in full.stderr
    assert full.stdout == "", "nobody is asked to give a group up for nothing"
    unsure = server(*arguments, "--data-dir", str(new), told="yes\n")
    assert unsure.returncode == 2
    assert "If any 2 members can still be started, do that instead" in unsure.stdout
    assert "nothing was done" in unsure.stderr
    assert not new.exists()
    done = server(*arguments, "--data-dir", str(new), told="lose\n")
    assert done.returncode == 0, done.stderr
    assert "lost: whatever the other members decided after slot" in done.stdout
    again = server(*arguments, "--data-dir", str(new), "--yes")
    assert again.returncode == 2
    assert "is not empty" in again.stderr

    lone = Node(three, 2, survivor.site, joins="")
    lone.data = new
    three.nodes[1] = lone
    three.terms.formed_with = ""
    lone.start()
    with three.client(lone) as client:
        client.open()
        queue = client.attach("Queue", "work", 0, False)
        assert [client.call(queue, "get", True) for _ in range(10)] == [b"%d" % number for number in range(10)]
        assert client.call(client.attach("Lock", "held"), "locked") is True, "its holder's lease has not ended yet"
        fence = client.call(client.attach("Lock", "other"), "acquire", True, 1)
        assert isinstance(fence, int)
        assert fence > FENCE_LEAP
    status = lone.ask("status")
    assert status["role"] == "leader"
    assert status["replica"] == 4

    learner = three.add_learner(lone.address)
    learner.start(wait=False)
    learner.wait_ready()
    newest = lone.ask("status")["chosen"]
    three.until(lambda: learner.ask("status")["applied"] >= newest)

    # Old members that restart find the new group at the survivor's address, and exit with a message.
    addresses = ",".join(node.address for node in (old, survivor, three.nodes[2]))
    for returned in (old, three.nodes[2]):
        returned.options = ("--cluster", addresses)
        returned.start(wait=False)
        assert returned.wait() == 6, returned.log_text()
        said = returned.log_text().strip().splitlines()[-1]
        former = status["cluster"].rpartition(".")[0]
        assert f"the group {former} was given up, and the group {status['cluster']} was made from" in said
        assert f"replica {returned.number} is not a member of the new group" in said
        assert "start it on an empty data directory with --join" in said


@pytest.mark.deep
def test_recover_unsafe_refused_while_majority_is_possible(three: Cluster, tmp_path: Path) -> None:
    """If one other member runs, restarting this one is enough, and recovering it would make two groups."""
    first, second, third = three.nodes
    first.start(wait=False)
    three.until(lambda: first.ask("status"))
    arguments = ("--recover-unsafe", str(second.data), "--listen", second.address, "--data-dir", str(tmp_path / "new"))
    result = server(*arguments, "--yes")
    assert result.returncode == 2
    assert (
        f"replica 1 at {first.address} can be reached and with this one they are a majority of the 3" in result.stderr
    )
    assert len(result.stderr.splitlines()) == 1
    assert not (tmp_path / "new").exists()
    second.start(wait=False)
    third.start(wait=False)
    three.leader()


def test_recover_unsafe_treats_unresolvable_members_as_lost(
    three: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """When hosts are lost for good, their DNS records often go with them."""

    def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    monkeypatch.setattr(socket.socket, "connect_ex", unknown)  # which resolves names by itself
    survivor, new = three.nodes[0], tmp_path / "new"
    words = ["--recover-unsafe", str(survivor.data), "--listen", survivor.address, "--data-dir", str(new), "--yes"]
    assert cli.main(words) == 0
    assert f"{new} holds a new group of one" in capsys.readouterr().out


@pytest.mark.deep
def test_live_group_keeps_serving_after_its_copy_is_recovered(three: Cluster, tmp_path: Path) -> None:
    """A copy of a directory was recovered while no member was reachable. The old group's members log that, and keep
    serving.
    """
    first, second, third = three.nodes
    copy = tmp_path / "new"
    assert server("--recover-unsafe", str(third.data), "--listen", third.address, "--data-dir", str(copy), "--yes")
    first.start(wait=False)
    second.start(wait=False)
    three.leader()
    third.data = copy
    three.terms.formed_with = ""  # it is a group of its own
    third.start()
    three.terms.formed_with = three.servers
    three.until(lambda: "was given up" in first.log_text() and "was given up" in second.log_text())
    with three.client(first) as client:
        client.open()
        assert client.call(client.attach("Lock", "held"), "locked") is True


@pytest.mark.deep
def test_recover_unsafe_warns_about_corruption_mark(three: Cluster, tmp_path: Path) -> None:
    """The marked directory may be the only one left, so it is recovered with a warning."""
    node = three.nodes[0]
    storage = Storage.open(Directory(node.data))
    assert storage.identity is not None
    assert storage.identity.formation is not None
    storage.form(CorruptionMark("Lock 'held' is wrong.", storage.identity.formation).encode())
    storage.close()
    for options in (("--check", str(node.data)), ("--listen", node.address, "--data-dir", str(node.data))):
        result = server(*options, "--secret-file", str(three.secret_file))
        assert result.returncode == 7
        assert f"{node.data} must not be used any more: Lock 'held' is wrong." in result.stderr
    new = str(tmp_path / "new")
    recovered = server("--recover-unsafe", str(node.data), "--listen", node.address, "--data-dir", new, "--yes")
    assert recovered.returncode == 0, recovered.stderr
    assert "DO NOT TRUST IT if there is any other survivor: Lock 'held' is wrong." in recovered.stdout
    assert server("--check", new).returncode == 0
