# SPDX-License-Identifier: Apache-2.0
"""Each problem is logged once when it begins and once when it is resolved."""

from typing import Any

from dthreading.wire.admin.problems import problems_of
from replicas.daemon.health_check import ProblemLog

MEMBERS = ("one:1", "two:1", "three:1")
WELL = {"address": "one:1", "cluster": "g", "role": "follower", "leader": 2, "servers": MEMBERS, "in_reach": 3}
OUTSIDE = {"cluster": "", "role": "joining", "leader": None}


def logged_lines(outages: ProblemLog, seconds: range, **facts: Any) -> list[str]:
    """The lines that are logged during these seconds, with these changes to a healthy status."""
    status = {**WELL, "ids": (1, 2, 3), "directory": "/data", "snapshot_bytes": 0, **facts}
    lines = []
    for second in seconds:
        begun, over = outages.update(second * 1000, list(problems_of(status, 0)), status["ids"])
        lines += [*begun, *over]
    return lines


def test_lost_majority_is_logged_at_start_and_at_recovery() -> None:
    outages, two, three = ProblemLog(), (2, "two:1"), (3, "three:1")
    assert logged_lines(outages, range(10)) == []
    (line,) = logged_lines(outages, range(10, 20), silent=[two], leader=1)
    assert line.startswith("one:1 does not hear replica 2 at two:1: start it, ")
    silence, lost = logged_lines(outages, range(20, 86420), silent=[two, three], leader=None, in_reach=1)
    assert silence.startswith("one:1 does not hear replica 3 at three:1: ")
    assert lost.startswith("one:1 hears no leader: the majority is lost. 1 of the 3 members is in reach, and the group")
    assert logged_lines(outages, range(86420, 86430), silent=[two], leader=3) == [
        "replica 3 at three:1 is back, after 24 h",
        "one:1 hears a leader again, after 24 h",
    ]


def test_brief_outage_is_not_logged() -> None:
    """A restart must not alert an operator."""
    outages = ProblemLog()
    assert logged_lines(outages, range(3), silent=[(2, "two:1")], leader=None) == []
    assert logged_lines(outages, range(3, 20)) == []


def test_no_leader_with_all_members_reachable_is_logged() -> None:
    """The message must not suggest that a machine is down."""
    (line,) = logged_lines(ProblemLog(), range(5), leader=None)
    assert "3 of the 3 members are in reach, and have not agreed on one" in line


def test_replaced_member_is_logged_as_removed_not_recovered() -> None:
    """Its replacement answers at the same address."""
    outages = ProblemLog()
    logged_lines(outages, range(5), silent=[(3, "three:1")])
    assert logged_lines(outages, range(6, 8), ids=(1, 2, 4)) == [
        "replica 3 at three:1 is no longer a member, after 6 s"
    ]


def test_low_disk_space_is_logged_immediately_and_once() -> None:
    outages = ProblemLog()
    (line,) = logged_lines(outages, range(1), disk_free=90_000_000)
    assert line.endswith("free some space on the disk of /data")
    assert logged_lines(outages, range(1, 9), disk_free=20_000_000) == []
    assert logged_lines(outages, range(9, 12), disk_free=10**10) == [
        "the disk of one:1 works normally again, after 9 s"
    ]


def test_superseded_problem_is_not_logged_as_resolved() -> None:
    outages = ProblemLog()
    (line,) = logged_lines(outages, range(5), hindrance="nobody listens", **OUTSIDE)
    assert line == "one:1 is in no group yet: nobody listens"
    (line,) = logged_lines(outages, range(5, 10), hindrance="the group is full", **OUTSIDE)
    assert line == "one:1 is in no group yet: the group is full"
    (line,) = logged_lines(outages, range(10, 15), disk_lost="1", **OUTSIDE)
    assert line.endswith("run `dthreading members replace 1 one:1`")
    assert logged_lines(outages, range(15, 20)) == ["one:1 is now in the group, after 5 s"]
