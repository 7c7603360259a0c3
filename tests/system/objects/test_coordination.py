# SPDX-License-Identifier: Apache-2.0
"""Followers, `usage` and the commands' view of an election, with real replicas."""

import json
import signal

import pytest

from tests.system.operations.test_commands import run
from tests.system.released.test_classes import asked

pytestmark = pytest.mark.deep

CLIENT = """
    import signal, dthreading
    from dthreading.coordination import *
    election, settings, routes = named("planner", Election), named("settings", Config), dthreading.Dict(name="routes")
    block, of_settings, of_routes = election.leading(), follow(settings), follow(routes)
    signal.signal(signal.SIGUSR1, lambda *_: of_settings.close())
    while True:
        try:
            say(eval(told()))
        except Exception as error:
            say(repr(error))
"""


def command(group, *words):
    done = run(group, "dthreading.commands", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_commands_show_the_leader_and_the_standby(group, start):
    programs = former, leader, standby = start(CLIENT), start(CLIENT), start(CLIENT)
    former_pid, leader_pid, standby_pid = (asked(program, "__import__('os').getpid()") for program in programs)
    asked(former, "election.lead(), election.resign(), settings.set('a', 1)")
    asked(leader, "block.__enter__()")
    standby.tell("block.__enter__()")
    group.until(lambda: asked(former, "usage(election).waiting") == "1")
    for name in "why", "locks", "top":
        rows = [row for row in command(group, name, "planner").splitlines() if "Election" in row]
        assert f":{leader_pid} " in rows[0]
        assert f":{former_pid} " not in "".join(rows)
        assert name == "top" or f":{standby_pid} " in rows[1]
    said = command(group, "why", "settings")
    assert "is used by" in said
    assert "held" not in said


def test_json_lists_callers_as_holders_except_those_of_an_election(group, start):
    def shown(*words):
        return json.loads(command(group, *words, "--json"))

    def holders_in(name):
        return {row["name"]: row["holders"] for row in shown(name)["objects"] if row["namespace"] == group.namespace}

    program = start(CLIENT)
    asked(program, "election.lead(), election.resign(), settings.set('a', 1, ephemeral=True)")
    entry = shown("why", "settings", "--namespace", group.namespace)["object"]
    (caller,) = entry["used_by"]
    assert entry["holders"] == [caller]
    group.until(lambda: "settings" in holders_in("top"))  # a replica reuses the overview that an earlier test asked for
    for name in "locks", "top":
        holders = holders_in(name)
        assert (holders["settings"], holders["planner"]) == ([caller], [])
    holds = {row["session"]: row["holds"] for row in shown("sessions")["sessions"]}
    assert holds[caller["session"]] == ["Object settings"]
    assert "Object settings" in shown("release", "--force", "--session", str(caller["session"]))["taken_from"]["holds"]


def test_release_deposes_a_leader_only_with_its_session(group, start):
    def refusal(*words):
        return run(group, "dthreading.commands", "release", "--namespace", group.namespace, *words).stderr

    leader = start(CLIENT)
    asked(leader, "block.__enter__(), settings.set('a', 1, ephemeral=True)")
    leader.tell("list(of_settings)")
    group.until_waiting("settings", 1)
    for name in "planner", "planner (leading)":
        assert "--session" in refusal("--force", name)
    said = command(group, "why", "planner", "--json", "--namespace", group.namespace)
    (holder,) = json.loads(said)["object"]["holders"]
    session = str(holder["session"])
    assert "Object settings" in refusal("--session", session)
    command(group, "release", "--force", "--session", session)
    assert "LockLost" in leader.hears()


def test_client_grant_allows_follow_and_not_usage(group, start, tmp_path):
    grant = tmp_path / "grant"
    grant.touch(0o600)
    grant.write_text(command(group, "grant", "--role", "client", "--namespace", group.namespace))
    program = start(CLIENT, DTHREADING_SECRET_FILE=str(grant))
    for name in "settings", "routes":
        assert asked(program, f"next(of_{name})") == "{}"
        asked(program, f"{name}.set('a', 1)")
        assert asked(program, f"next(of_{name})") == "{'a': 1}"
    assert "NotAllowed('usage() needs a credential for the role operator" in asked(program, "usage(election)")


def test_deletion_ends_a_follower(group, start):
    program = start(CLIENT)
    for name in "settings", "routes":
        program.tell(f"list(of_{name})")
        group.until_waiting(name, 1)
        command(group, "delete", name, "--force", "--namespace", group.namespace)
        assert "ObjectGone" in program.hears()


def test_signal_handler_closes_a_follower_during_an_outage(group, start):
    program = start(CLIENT)
    asked(program, "next(of_settings)")
    program.tell("list(of_settings)")
    group.until_waiting("settings", 1)
    group.cluster.kill()
    program.signal(signal.SIGUSR1)
    program.hears("[]")
