# SPDX-License-Identifier: Apache-2.0
"""The problems that are derived from one replica's status."""

import re
import shlex

import pytest

from dthreading._system.advice import with_options
from dthreading.commands import cli
from dthreading.wire.admin.problems import ProblemKind, deadlock_advice, problems_of
from dthreading.wire.auth.grants import ENDS_SOON_S
from dthreading.wire.auth.keys import joined_secrets_text
from dthreading.wire.kinds.primitives import lock_name

NOW_S = 1_800_000_000
HEALTHY = {
    "address": "a:1", "replica": 1, "cluster": "g1", "role": "follower", "leader": 2, "servers": ["a:1", "b:1", "c:1"],
    "directory": "/data", "snapshot_bytes": 0,
}  # fmt: skip
DATABASE = {"database": "db", "database_trouble": ""}
FAULT = {"text": "a queue", "is_unwritable": False, "namespace": "shop", "name": "jobs"}


def problems(changes):
    return list(problems_of(HEALTHY | changes, NOW_S))


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"cannot_store": ""},
        {"role": "newcomer", "leader": None},
        {"cluster": "", "role": "joining", "leader": None},
        {"certificate_ends": NOW_S + ENDS_SOON_S, "disk_free": 10**9},
        {"cluster": "g1.restored", "sought": ("g1", 3)},
    ],
)
def test_healthy_replica_has_no_problems(changes):
    assert problems(changes) == []


@pytest.mark.parametrize(
    ("changes", "kind", "text"),
    [
        ({"cluster": "", "disk_lost": 3}, ProblemKind.DISK_LOST, "`dthreading members replace 3 a:1`"),
        ({"cluster": "", "role": "forming", "linked": [3]}, ProblemKind.NO_GROUP, "it has no link to b:1."),
        ({"cluster": "", "role": "forming", "linked": [2, 3]}, ProblemKind.NO_GROUP, "start it with --join"),
        ({"cluster": "", "role": "joining", "hindrance": "wrong secret"}, ProblemKind.NO_GROUP, "yet: wrong secret"),
        ({"silent": [(3, "c:1")]}, ProblemKind.MEMBER_SILENT, "does not hear replica 3 at c:1"),
        (
            {"leader": None, "in_reach": 1},
            ProblemKind.NO_LEADER,
            "the majority is lost. 1 of the 3 members is in reach",
        ),
        (
            {"leader": None, "in_reach": 2},
            ProblemKind.NO_LEADER,
            "2 of the 3 members are in reach, and have not agreed",
        ),
        ({"leader": None, "in_reach": 3, "last_write_damaged": True}, ProblemKind.NO_LEADER, "recover-unsafe"),
        (DATABASE | {"database_snapshot_error": "disk full"}, ProblemKind.SNAPSHOTS_FAIL, ": disk full"),
        ({"sought": ("g2", 3)}, ProblemKind.TWO_GROUPS, "--replace 3"),
        ({"certificate_ends": NOW_S}, ProblemKind.CERTIFICATE_ENDS, "2027-01-15 08:00 UTC"),
        ({"credentials_error": "line 2"}, ProblemKind.CREDENTIALS_UNUSABLE, "or revocation is in force: line 2"),
        ({"credentials_error": joined_secrets_text("s")}, ProblemKind.CREDENTIALS_UNUSABLE, "a:1: the secret file s"),
        ({"disk_free": 5_000_000}, ProblemKind.DISK_FULL, "5 MB left"),
        ({"directory_gone": True, "disk_free": 0}, ProblemKind.DIRECTORY_GONE, "without its data directory, /data"),
        ({"file_gone": "identity"}, ProblemKind.DIRECTORY_GONE, "`dthreading backup FILE`"),
        ({"snapshot_faults": [FAULT]}, ProblemKind.SNAPSHOT_UNLOADABLE, "`dthreading delete --force jobs "),
        ({"cannot_store": "its disk hangs"}, ProblemKind.CANNOT_STORE, "its disk hangs. Stop no other member"),
        ({"broken": 2}, ProblemKind.OBJECTS_BROKEN, "2 objects are broken"),
    ],
)
def test_each_condition_gives_one_problem(changes, kind, text):
    (problem,) = problems(changes)
    if kind in {ProblemKind.DISK_LOST, ProblemKind.DIRECTORY_GONE}:
        assert "A lost or damaged disk" in problem.text
    assert problem.kind is kind
    assert text in problem.text
    for command in re.findall(r"`dthreading (.*?)`", with_options(problem.text, [("--servers", "a:1")])):
        words = shlex.split(command)  # as the page prints it: complete, and for this group
        assert cli.make_parser(words[0]).parse_args(words).servers == "a:1"


def test_unusable_database_hides_its_consequences():
    (problem,) = problems(DATABASE | {"database_trouble": "refused", "database_snapshot_error": "x", "leader": None})
    assert problem.kind is ProblemKind.DATABASE_AWAY


def test_deadlocks_are_told_apart_by_their_first_thread():
    wait = {"session": 7, "label": "pay.py", "operation": "Lock.acquire", "name": "a", "places": [], "waits_for": [0]}
    wait |= {"kind": "Lock", "namespace": "shop"}
    first, second = problems({"deadlocks": [{"size": 1, "waits": [wait | {"thread": thread}]} for thread in (1, 2)]})
    assert first.kind is second.kind is ProblemKind.DEADLOCK
    assert "pay.py (session 7) waits in Lock.acquire of 'a'" in first.text
    assert first.about != second.about


@pytest.mark.parametrize(
    ("changes", "target"),
    [
        ({}, "stock --namespace shop"),
        ({"kind": "Semaphore"}, "--session 7"),
        ({"kept": True}, "--session 7"),
        ({"name": lock_name("planner")}, "--session 7"),
    ],
)
def test_cure_of_a_deadlock_names_a_lock_only_if_it_can_be_taken(changes, target):
    hidden = {"session": 0, "operation": "", "kind": "", "namespace": "", "name": ""}
    wait = {"session": 7, "operation": "acquire", "kind": "Lock", "namespace": "shop", "name": "stock"} | changes
    assert deadlock_advice({"waits": [hidden, wait]}).endswith(f"`dthreading release --force {target}`")
