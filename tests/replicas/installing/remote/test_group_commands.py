# SPDX-License-Identifier: Apache-2.0
"""Changing the members with simulated hosts: during an election, after an interrupted run, and without Python."""

import contextlib
import json
import subprocess
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote import __main__ as command
from replicas.installing.remote import group_commands
from replicas.installing.remote.group_commands import DeployedGroup
from replicas.installing.remote.remote_host import RemoteHost
from replicas.installing.remote.ssh import CommandResult

HOSTS = ["one", "two", "three"]


class AcceptedError(Exception):
    """The command has passed its checks and begun to work on the hosts."""


def replace_the_first(*looks: dict[str, int | None], folder: Path) -> None:
    """Each status query takes the next dict, which maps the answering hosts to their leader. The last repeats."""
    coming = list(looks)

    def ask(*_: str) -> CommandResult:
        leaders = coming.pop(0) if len(coming) > 1 else coming[0]
        alike = {"member": True, "cluster": "c", "epoch": 1, "servers": HOSTS, "ids": [1, 2, 3], "behind": 0}
        answers = [
            {**alike, "address": host, "replica": HOSTS.index(host) + 1, "leader": leader}
            for host, leader in leaders.items()
        ]
        return CommandResult(1, json.dumps({"replicas": answers, "worries": []}))

    sites = []
    for host in HOSTS:
        facts = SimpleNamespace(is_running=host in looks[-1], version="1", files={})
        site = Mock(
            address=host,
            advertised=host,
            error="",
            facts=facts,
            bootstrap={},
            run_dthreading=ask,
            find_problems=Mock(side_effect=AcceptedError),
        )
        site.name = host
        sites.append(site)
    DeployedGroup(Mock(secret_file=folder / "secret"), sites).replace("one", "one")


REFRESH = RemoteHost.refresh


@pytest.fixture(autouse=True)
def _no_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_commands, "POLL_S", 0)
    monkeypatch.setattr(RemoteHost, "refresh", Mock())


@pytest.mark.parametrize(
    "meanwhile",
    [{"two": None, "three": None}, {"two": 1, "three": None}, {"two": 2, "three": None}, {"two": 2}],
    ids=["nobody leads", "one names the lost leader", "one has not heard of the new one", "one answers late"],
)
def test_replace_waits_for_running_election(meanwhile: dict[str, int | None], tmp_path: Path) -> None:
    with pytest.raises(AcceptedError):
        replace_the_first(meanwhile, meanwhile, {"two": 2, "three": 2}, folder=tmp_path)


@pytest.mark.parametrize(
    ("reported", "serves"), [({}, True), ({"cannot_store": ""}, True), ({"cannot_store": "a"}, False)]
)
def test_group_is_not_healthy_while_a_member_cannot_store(reported: dict[str, str], serves: bool) -> None:
    """Each restart of an upgrade waits for a healthy group. Earlier releases do not send the field."""
    alike = {"member": True, "cluster": "c", "epoch": 1, "servers": HOSTS, "ids": [1, 2, 3], "behind": 0, "leader": 1}
    answers = {host: {**alike, "replica": number} for number, host in enumerate(HOSTS, 1)}
    answers["two"] |= reported
    assert group_commands.GroupStatus(answers, problems=[]).is_healthy(HOSTS) == serves


def test_replace_without_majority_is_refused_immediately(tmp_path: Path) -> None:
    with pytest.raises(BadOptions, match="the group is not available"):
        replace_the_first({"two": None}, {"two": 2}, folder=tmp_path)


def test_replace_is_refused_when_election_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_commands, "ELECTION_S", 0)
    with pytest.raises(BadOptions, match="the group is not available"):
        replace_the_first({"two": None, "three": None}, folder=tmp_path)


def group_with_joining_host(bootstrap: dict[str, str], folder: Path) -> tuple[DeployedGroup, dict[str, Mock]]:
    """Three members, an idle spare, and a replica that an interrupted run has started. It ends at `members`."""
    alike = {"member": True, "cluster": "c", "epoch": 1, "servers": HOSTS, "ids": [1, 2, 3], "behind": 0, "leader": 1}
    answers = [{**alike, "address": host, "replica": number} for number, host in enumerate(HOSTS, 1)]
    answers.append({"address": "joining", "replica": 0, "cluster": ""})

    def run(verb: str, *words: str) -> CommandResult:
        if verb == "members":
            raise AcceptedError(" ".join(words))
        return CommandResult(0, json.dumps({"replicas": answers, "worries": []}))

    hosts = {}
    for name in (*HOSTS, "idle", "joining"):
        facts = SimpleNamespace(is_running=name != "idle", has_data=name != "idle", version="1", files={})
        hosts[name] = Mock(address=name, advertised=name, error="", facts=facts, run_dthreading=run, zone="")
        hosts[name].configure_mock(name=name, bootstrap=bootstrap if name == "joining" else {})
        hosts[name].find_problems.return_value = []
    return DeployedGroup(Mock(secret_file=folder / "secret", replicas=4), list(hosts.values())), hosts


@pytest.mark.parametrize("successor", ["", "joining"])
def test_repeated_replace_goes_on_with_the_joining_replica(successor: str, tmp_path: Path) -> None:
    group, hosts = group_with_joining_host({"join": "two,three", "replace": "one"}, tmp_path)
    with pytest.raises(AcceptedError, match="replace one joining --servers"):
        group.replace("one", successor)
    assert not any(host.configure.called for host in hosts.values())


@pytest.mark.parametrize("successor", ["idle", "one"])
def test_second_successor_is_refused_while_the_first_is_joining(successor: str, tmp_path: Path) -> None:
    group, _ = group_with_joining_host({"join": "two,three", "replace": "one"}, tmp_path)
    with pytest.raises(BadOptions, match="joining is taking the place of one"):
        group.replace("one", successor)


def test_repeated_up_goes_on_with_the_joining_replica(tmp_path: Path) -> None:
    group, hosts = group_with_joining_host({"join": "one,two,three"}, tmp_path)
    with pytest.raises(AcceptedError, match="add joining --servers"):
        group.up()
    assert not any(host.configure.called for host in hosts.values())


@pytest.mark.parametrize("verb", ["up", "upgrade", "status", "down", "run", "replace", "check", "logs"])
def test_host_without_python_is_reported_once_and_nothing_is_claimed_about_its_replica(
    verb: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    runner = Mock(return_value=subprocess.CompletedProcess([], 99, b"", b""))
    monkeypatch.setattr(command, "connections", lambda: contextlib.nullcontext(lambda _: runner))
    monkeypatch.setattr(RemoteHost, "refresh", REFRESH)
    file = tmp_path / "hosts.toml"
    file.write_text(f'secret-file = "{tmp_path}/secret"\n[one]\naddress = "127.0.0.1"\n')
    assert command.main(str(file), verb, "one", "") != 0
    said = "".join(capsys.readouterr())
    assert said.count("one: it has no Python of 3.15 or later") == 1
    assert not any(claim in said.lower() for claim in ("no replica", "no host", "is not available")), said
