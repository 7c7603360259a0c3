# SPDX-License-Identifier: Apache-2.0
"""Which problems `dthreading status` reports, with which messages, and that it raises no false alarms."""

from typing import Any

from dthreading.commands.show import diagnosis
from dthreading.commands.show.diagnosis import problems, upgrade_warning
from dthreading.wire.versions import OLDEST_SERVED

NOW_S = 1_800_000_000.0


def member(address: str, **more: object) -> dict[str, Any]:
    """The status of a healthy member."""
    healthy = {"address": address, "asked": address, "member": True, "cluster": "g1", "leader": 1, "role": "follower"}
    healthy |= {"servers": ["a:1", "b:1", "c:1"], "directory": "/data", "in_reach": 1}
    return {**healthy, "snapshot_bytes": 0, "disk_free": 10**10, "directory_gone": False, **more}


def reported(*answers: dict[str, Any], configured: tuple[str, ...] = ("a:1", "b:1", "c:1")) -> list[str]:
    return list(problems(list(answers), configured, NOW_S))


def test_learners_and_older_replicas_are_not_problems() -> None:
    """A learner knows no leader yet, and an older replica reports fewer fields."""
    learning = member("c:1", member=False, role="newcomer", leader=None)
    joining = member("d:1", member=False, role="joining", leader=None, cluster="")
    former = member("b:1", certificate_ends=None)
    del former["disk_free"], former["directory_gone"]
    assert reported(member("a:1"), former, learning, joining) == []


def test_replaced_member_in_server_list_is_only_remarked_on() -> None:
    gone = {"address": "c:1", "error": "Connection refused", "member": False}
    answers, configured = [member("a:1"), member("b:1"), member("d:1"), gone], ("a:1", "b:1", "c:1")
    assert reported(*answers) == []
    (line,) = diagnosis.remarks(answers, configured)
    assert line.endswith("d:1 is a member: list it instead")
    assert line.startswith("c:1 is no member of the group g1, and did not answer: Connection refused.")
    (line,) = diagnosis.remarks([member("a:1"), member("b:1"), gone], configured)
    assert "Take it out of the list" in line


def test_replica_that_is_older_than_the_previous_release_gets_a_remark() -> None:
    answers = [
        member("a:1", machine_version=OLDEST_SERVED - 1),
        member("b:1", machine_version=OLDEST_SERVED),
        member("c:1"),
    ]
    assert reported(*answers) == []
    (line,) = diagnosis.remarks(answers, ("a:1", "b:1", "c:1"))
    assert line.startswith("a:1 has a release that is too old for this command: back the group up with")


def test_low_disk_threshold_depends_on_snapshot_size() -> None:
    assert reported(member("a:1", disk_free=200_000_000)) == []
    (line,) = reported(member("a:1", disk_free=200_000_000, snapshot_bytes=80_000_000))
    assert (
        line == "a:1 has 200 MB left on its disk, and stops when the disk is full: free some space on the disk of /data"
    )


def test_one_leaderless_replica_is_not_reported_as_lost_majority() -> None:
    """It has just started, or is cut off: nobody should be woken for the whole group."""
    (line,) = reported(member("a:1", role="leader"), member("b:1"), member("c:1", leader=None))
    assert line.startswith("c:1 does not hear the leader, a:1: ")
    other = member("c:1", member=False, role="leader", cluster="g2")
    line, _ = reported(member("a:1", leader=None), other)
    assert line.startswith("a:1 hears no leader: the majority is lost. 1 of the 3 members is in reach")


def test_error_common_to_all_replicas_is_reported_once() -> None:
    """For example, an error in the operator's own secret file."""
    asked = [{"address": f"{name}:1", "error": f"10.0.0.{name}:1: the grant 7 has ended"} for name in "123"]
    assert reported(*asked) == ["1:1, 2:1 and 3:1 did not answer: the grant 7 has ended"]


def test_silent_member_is_reported_once() -> None:
    """It is reported as unreachable if it does not answer us either, and otherwise as a cut link."""
    missing = member("a:1", silent=[(3, "c:1")])
    (line,) = reported(missing, member("b:1"), {"address": "c:1", "error": "timed out", "member": True})
    assert line.startswith("c:1 did not answer")
    (line,) = reported(missing, member("b:1"), member("c:1"))
    assert line.startswith("a:1 does not hear replica 3 at c:1: ")


def test_lost_disk_is_inferred_from_other_replicas() -> None:
    """The replica itself does not report it, since it is older or cut off. It may have formed a group of one again."""
    (line,) = reported(member("a:1"), member("b:1"), member("c:1", role="joining", leader=None, cluster=""))
    assert line.startswith("c:1 has lost its disk: ")
    (line,) = reported(member("a:1", cluster="g2", servers=["a:1"]), member("b:1"), member("c:1"))
    assert line.startswith("a:1 is in the group g2, but the group g1 expects its replica ")


def test_non_member_at_members_address_is_reported() -> None:
    """All three answer, but only two of them vote."""
    others = [member(address, epoch=1, ids=[1, 2, 3]) for address in ("a:1", "b:1")]
    (line,) = reported(*others, member("c:1", epoch=1, ids=[1, 2, 3], role="newcomer", replica=4))
    assert line.startswith("c:1 is no member yet: ")
    others = [member(address, epoch=2, ids=[1, 2, 4]) for address in ("a:1", "b:1")]
    assert reported(*others, member("c:1", epoch=1, ids=[1, 2, 3], role="newcomer", replica=4)) == [], "it will hear so"


def test_broken_object_is_reported() -> None:
    (line,) = reported(member("a:1", broken=1), member("b:1", broken=1))
    assert line.startswith("1 object is broken, because of a bug in dthreading: `dthreading locks` shows")


def test_member_that_has_lost_its_disk_is_not_taken_for_one_to_upgrade() -> None:
    empty = member("c:1", role="joining", cluster="", leader=None)
    assert upgrade_warning([member("a:1", machine_version=12), member("b:1", machine_version=12), empty]) == ""


def test_upgrade_warning_is_empty_when_members_have_one_version() -> None:
    silent = {"address": "c:1", "member": True, "error": "timed out"}
    assert upgrade_warning([member("a:1", machine_version=12), member("b:1", machine_version=12), silent]) == ""
    assert upgrade_warning([]) == ""


def test_upgrade_warning_names_the_older_members_and_is_no_problem() -> None:
    answers = [member("a:1", machine_version=12), member("b:1", machine_version=11), member("c:1", machine_version=11)]
    assert upgrade_warning(answers) == (
        "an upgrade is in progress: new features are refused until it is finished. Upgrade b:1 and c:1"
    )
    assert reported(*answers) == []


def test_revocation_that_some_replicas_lack_is_reported() -> None:
    """An older replica does not say what it has revoked."""
    assert reported(member("a:1", revoked=["x"]), member("b:1", revoked=["x"]), member("c:1")) == []
    (line,) = reported(member("a:1", revoked=["x", "y"]), member("b:1", revoked=["x"]), member("c:1", revoked=None))
    assert line.startswith("b:1 accepts grants that other replicas have revoked: y.")
