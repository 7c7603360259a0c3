# SPDX-License-Identifier: Apache-2.0
"""When a leader logs an audit."""

import pytest

from replicas.replica.audits import AUDIT_ENTRIES, AUDIT_MS, SEARCH_MS, SEARCH_STEP_MS, AuditSchedule
from replicas.replica.core import Replica
from tests.replicas.replica.harness import Group


@pytest.fixture
def replica() -> Replica:
    return Group().replicas[1]


def audited(schedule: AuditSchedule, replica: Replica, *times_ms: int, entries: int = 1) -> list[int]:
    """Those of the times at which an audit is due, if so many entries are applied before each."""
    found = []
    for now_ms in times_ms:
        replica.machine.applied += entries
        if schedule.take_due(replica.machine, now_ms):
            found.append(now_ms)
    return found


def test_audits_of_a_group_in_use_are_an_interval_apart(replica: Replica) -> None:
    schedule = AuditSchedule(replica.paxos, AUDIT_MS, now_ms=0)
    assert audited(schedule, replica, *range(0, 3 * AUDIT_MS, AUDIT_MS // 4)) == [AUDIT_MS, 2 * AUDIT_MS]


def test_interval_of_zero_turns_audits_off(replica: Replica) -> None:
    schedule = AuditSchedule(replica.paxos, 0, now_ms=0)
    assert audited(schedule, replica, 0, AUDIT_MS, entries=AUDIT_ENTRIES) == []


def test_hunt_audits_an_idle_group_at_once_and_in_steps_until_it_ends(replica: Replica) -> None:
    schedule = AuditSchedule(replica.paxos, AUDIT_MS, now_ms=0)
    schedule.start_search(2, now_ms=0)
    assert audited(schedule, replica, 0, SEARCH_STEP_MS - 1, SEARCH_STEP_MS, SEARCH_MS, entries=0) == [
        0,
        SEARCH_STEP_MS,
    ]
    schedule.start_search(2, SEARCH_MS)
    assert audited(schedule, replica, SEARCH_MS, entries=0) == [], "a replica is hunted once"


@pytest.mark.parametrize("is_searching", [False, True])
def test_new_leader_audits_at_once_only_to_go_on_with_a_hunt(replica: Replica, is_searching: bool) -> None:
    schedule = AuditSchedule(replica.paxos, AUDIT_MS, now_ms=0)
    if is_searching:
        schedule.start_search(2, AUDIT_MS)
    schedule.start_leading(AUDIT_MS)
    assert audited(schedule, replica, AUDIT_MS) == [AUDIT_MS] * is_searching


def test_only_member_is_audited_once_it_has_a_learner() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    schedule = AuditSchedule(replica.paxos, AUDIT_MS, now_ms=0)
    assert schedule.take_due(replica.machine, AUDIT_MS) == []
    group.join("r2")
    assert schedule.take_due(replica.machine, 2 * AUDIT_MS) != []


def test_audit_is_due_once_after_many_entries(replica: Replica) -> None:
    schedule = AuditSchedule(replica.paxos, AUDIT_MS, now_ms=0)
    assert audited(schedule, replica, 1, 2, 3, 4, entries=AUDIT_ENTRIES // 2) == [2, 4]
