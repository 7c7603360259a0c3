# SPDX-License-Identifier: Apache-2.0
"""`dthreading members`. Changes of a real group are tested in tests/system/members."""

import pytest

from dthreading.commands.manage import members
from dthreading.errors import NotAllowed
from tests.cluster import Cluster
from tests.dthreading.commands.harness import FIRST, FOURTH, LEADER, SERVERS, ask, status


def test_member_is_recognized_by_any_address_spelling() -> None:
    with Cluster(3) as cluster:
        victim = next(node for node in cluster.nodes if node is not cluster.leader())
        victim.kill()
        spelt = cluster.servers.replace("127.0.0.1", "localhost")
        status = ask(cluster, "status", "--servers", spelt)
        assert f"{victim.address} did not answer" in status.stderr
        assert "localhost" not in status.stdout
        removed = ask(cluster, "members", "remove", victim.address.replace("127.0.0.1", "localhost"))
        assert removed.returncode == 0, removed.stderr
        assert victim.address not in ask(cluster, "members", "list").stdout
        assert ask(cluster, "members", "remove", "127.0.0.1").returncode == 2, "two are there"


DONE = {"done": True, "say": "it is done"}


@pytest.fixture
def _no_pauses(monkeypatch) -> None:
    monkeypatch.setattr(members, "POLL_S", 0)
    monkeypatch.setattr(members, "STARTING_S", 0)


@pytest.mark.usefixtures("_no_pauses")
def test_change_is_repeated_until_done_and_progress_is_shown_once(command, fake_group) -> None:
    fake_group.answer("members.remove", {"say": "proposed"}, {"say": "proposed"}, DONE)
    assert command("members", "remove", 3) == (0, "it is done\n", "waiting: proposed\n")


def test_request_goes_on_to_next_replica_and_refusal_ends_it(command, fake_group) -> None:
    fake_group.answer("members.remove", {"elsewhere": True, "say": "no leader"}, {"refused": True, "say": "too few"})
    assert command("members", "remove", 3) == (2, "", "dthreading: too few\n")
    assert fake_group.queries == [(FIRST, "members.remove", "3"), (LEADER, "members.remove", "3")]


@pytest.mark.usefixtures("_no_pauses")
def test_commands_in_the_leaders_answers_name_the_group(command, fake_group) -> None:
    advice = "run `dthreading members remove 4`"
    learner = {"replica": 4, "address": FOURTH, "role": "newcomer", "state": advice}
    fake_group.answer("members.list", DONE | {"members": [learner]})
    fake_group.answer("members.remove", {"say": advice}, {"refused": True, "say": advice})
    completed = f"run `dthreading members remove 4 {SERVERS}`"
    assert command("members", "remove", 3).err == f"waiting: {completed}\ndthreading: {completed}\n"
    assert completed in command("members", "list").out


def test_denial_by_all_replicas_is_not_retried(command, fake_group) -> None:
    fake_group.answer("members.remove", NotAllowed("only operators may"))
    assert command("members", "remove", 3).code == 1
    assert len(fake_group.queries) == 3


def test_replace_sends_address_and_incarnation_of_learner(command, fake_group) -> None:
    fake_group.statuses[FOURTH] = status(FOURTH, role="joining", cluster="", incarnation=b"new")
    fake_group.answer("members.list", DONE | {"ticket": (1,)})
    fake_group.answer("members.replace", DONE)
    assert command("members", "replace", 3, FOURTH).code == 0
    assert fake_group.queries == [(FIRST, "members.list"), (FIRST, "members.replace", "3", FOURTH, b"new", (1,))]


@pytest.mark.usefixtures("_no_pauses")
@pytest.mark.parametrize(
    ("address", "fields", "message"),
    [
        ("host", None, "is not an address"),
        (FOURTH, None, "start it first"),
        (FOURTH, {"role": "forming"}, "waits to form a group of its own"),
        (FOURTH, {"cluster": "g2"}, "belongs to another group, g2"),
    ],
)
def test_add_of_unsuitable_replica_is_refused(command, fake_group, address, fields, message) -> None:
    if fields:
        fake_group.statuses[address] = status(address, **fields)
    result = command("members", "add", address)
    assert (result.code, fake_group.queries) == (2, [])
    assert message in result.err
