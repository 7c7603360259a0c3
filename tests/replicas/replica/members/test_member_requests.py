# SPDX-License-Identifier: Apache-2.0
"""The leader's answers to requests that add, remove and replace members, or transfer leadership."""

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.limits import NAME_BYTES_MAX
from replicas.machine import log_commands
from replicas.machine.log_commands import Admit
from replicas.paxos.messages import Accept
from replicas.replica.members.learners import LearnerProgress
from replicas.replica.members.member_requests import DIGITS_MAX, PARTNER_MS
from replicas.replica.peer_messages import Learning
from tests.replicas.replica.harness import Group, other_than
from tests.replicas.replica.members.harness import group


def test_malformed_member_query_raises_protocol_error() -> None:
    made, leader = group(1)
    for query, arguments in (("list", (1,)), ("add", ("r2",)), ("add", ("r2", b"")), ("vanish", ()), ("remove", (1,))):
        with pytest.raises(ProtocolError):
            made.ask(leader, query, *arguments)


def test_add_beyond_seven_members_is_refused() -> None:
    made, leader = group(7)
    said = made.ask(leader, "add", "r8", b"r8")
    assert said["refused"]
    assert "the limit is 7" in said["say"]
    made.ask(leader, "replace", "1" if leader != 1 else "2", "r8", b"r8")
    made.join("r8")
    made.until_done(made.leader(), "add", "r8", b"r8")
    assert len(made.members(made.leader())) == 7


def test_learners_count_toward_member_limit() -> None:
    made, leader = group(6)
    assert not made.ask(leader, "add", "r7", b"r7").get("refused")
    said = made.ask(leader, "add", "r8", b"r8")
    assert said["refused"]
    assert "6 members and 1 learners, and the limit is 7" in said["say"]


def test_remove_that_would_lose_quorum_is_refused() -> None:
    made, leader = group(3)
    down, up = (number for number in made.replicas if number != leader)
    made.isolate(down)
    made.pass_ms(1000)
    for victim in (up, leader):
        said = made.ask(leader, "remove", str(victim))
        assert said["refused"]
        assert f"replica {down} at r{down} cannot be reached" in said["say"]
    assert made.members(leader) == (1, 2, 3)
    made.until_done(leader, "remove", str(down))
    assert made.members(leader) == tuple(sorted((leader, up)))


def test_overlong_id_is_not_taken_for_its_first_digits() -> None:
    made, leader = group(3)
    follower = leader % 3 + 1
    said = made.ask(leader, "remove", str(follower).zfill(DIGITS_MAX) + "7")
    assert "there is no replica" in said["say"]
    assert made.members(leader) == (1, 2, 3)
    assert made.ask(leader, "transfer", str(leader).zfill(DIGITS_MAX), 0)["done"]


def test_new_leader_defers_remove_until_reachability_is_known() -> None:
    made, leader = group(3)
    made.until_done(leader, "transfer", str(leader % 3 + 1), 0)
    new = made.leader()
    made.isolate(new)  # so that it has no replies to its own heartbeats
    core = made.replicas[new]
    for follower in core.paxos._leadership.followers.values():  # type: ignore[union-attr]
        follower.answered_heartbeat = 0
    answer = made.ask(new, "remove", str(new))
    assert not answer.get("refused")
    assert "checking which members are up" in answer["say"]


def test_replace_works_after_learner_was_promoted() -> None:
    """The learner becomes a member by itself before an operator says which member it replaces."""
    made, leader = group(3)
    old = leader % 3 + 1
    new = made.join("new")
    made.pass_ms(2 * PARTNER_MS)
    assert new in made.members(leader)
    made.until_done(leader, "replace", str(old), "new", b"new")
    assert old not in made.members(leader)
    assert len(made.members(leader)) == 3
    made.until_done(leader, "replace", str(old), "new", b"new")
    other = next(number for number in made.members(leader) if number not in {leader, new})
    said = made.ask(leader, "replace", str(other), "new", b"new")
    assert said["refused"], "it has already replaced a member"
    assert "is a member already" in said["say"]


def test_replace_chosen_just_after_promotion_proceeds() -> None:
    """The request was in flight when the learner became a member."""
    made, leader = group(3)
    old = leader % 3 + 1
    new = made.join("new")
    made.pass_ms(2 * PARTNER_MS)
    assert new in made.members(leader)
    made.replicas[leader]._router.submit(log_commands.codec.encode(Admit("new", b"new", old, True)), None)
    made.deliver_all()
    made.until_done(leader, "replace", str(old), "new", b"new")
    assert old not in made.members(made.leader())
    assert len(made.members(made.leader())) == 3


def test_member_is_replaced_only_once() -> None:
    """The second request is refused and names the first learner. If both reach the log, the first one wins."""
    made, leader = group(3)
    old = leader % 3 + 1
    first = made.ask(leader, "replace", str(old), "a", b"a")
    second = made.ask(leader, "replace", str(old), "b", b"b")
    assert not first.get("refused")
    assert second["refused"]
    assert f"replica 4 at a is about to take the place of replica {old}" in second["say"]
    core = made.replicas[leader]
    core._router.submit(log_commands.codec.encode(Admit("b", b"b", old, True)), None)
    made.deliver_all()
    assert not made.ask(leader, "replace", str(old), "a", b"a").get("refused"), "the first goes on"
    assert made.ask(leader, "replace", str(old), "b", b"b")["refused"]
    new = core._members._reconfiguration._members_with(list(core.machine.roster.learners.values()))  # type: ignore[union-attr]
    assert len(new) == 3
    assert 4 in new


def test_admitted_learner_gets_id_despite_wrong_replace_target() -> None:
    """Its `--replace` has a typo, but an operator adds it. The group waits for it, so it must get its id."""
    made, leader = group(3)
    assert "there is no replica r99" in made.ask(leader, "join", "new", b"new", "r99", 0)["say"]
    made.ask(leader, "add", "new", b"new")
    answer = made.ask(leader, "join", "new", b"new", "r99", 0)
    assert answer["done"]
    assert answer["say"] == "this is replica 4"


def test_learner_that_replaces_its_own_unused_address_joins() -> None:
    made, leader = group(3)
    new = [made.join(address, replaces=address) for address in ("fourth", "fifth")]
    made.pass_ms(3 * PARTNER_MS)
    assert made.members(leader) == (1, 2, 3, *new)


def test_repeated_replace_reports_progress_and_admits_once() -> None:
    made, leader = group(3)
    old = leader % 3 + 1
    made.ask(leader, "replace", str(old), "new", b"new")
    changes = made.replicas[leader].machine.roster.changes
    assert made.ask(leader, "replace", str(old), "new", b"new")["say"] == (
        "replica 4 at new is not reached: is its process running?"
    )
    assert made.replicas[leader].machine.roster.changes == changes


def test_replica_cannot_replace_itself() -> None:
    made, leader = group(3)
    answer = made.ask(leader, "replace", "2", "r2", b"2")
    assert answer["refused"]
    assert answer["say"].startswith("replica 2 cannot replace itself")


def test_remove_dismisses_learner() -> None:
    made, leader = group(3)
    new = made.join("new")
    made.until_done(leader, "remove", "new")
    made.pass_ms(3 * PARTNER_MS)
    assert made.members(leader) == (1, 2, 3)
    assert made.replicas[leader].machine.roster.has_left(new)
    answer = made.ask(leader, "join", "new", b"new", "", new)
    assert answer["removed"]
    assert made.join("again") == new + 1, "no id is given twice"


def test_reused_address_resolves_to_current_member() -> None:
    """The replaced member had the same address."""
    made, leader = group(3)
    old = leader % 3 + 1
    new = made.join(f"r{old}", replaces=str(old))
    made.pass_ms(4000)
    assert old not in made.members(made.leader())
    made.until_done(made.leader(), "transfer", f"r{old}", 0)
    assert made.leader() == new
    made.until_done(new, "remove", f"r{old}")
    made.pass_ms(2000)
    assert len(made.members(made.leader())) == 2


def test_transfer_moves_leadership_to_target() -> None:
    made, _ = group(5)
    for target in (3, 5, 1):
        made.until_done(made.leader(), "transfer", str(target), 0)
        assert made.leader() == target
    made.until_done(1, "transfer", "", 1)
    assert made.leader() != 1
    for unknown in ("9", "elsewhere:1"):
        answer = made.ask(made.leader(), "transfer", unknown, 0)
        assert answer["refused"]
        assert answer["say"].startswith(f"there is no replica {unknown} in this group")
    leader = made.leader()
    lost = leader % 5 + 1
    made.isolate(lost)
    made.pass_ms(1500)
    said = made.ask(leader, "transfer", str(lost), 0)
    assert said["refused"]
    assert f"replica {lost} cannot be reached" in said["say"]
    assert made.leader() == leader


def test_former_leader_does_not_claim_to_lead_after_transfer() -> None:
    """Two queries may arrive in one loop iteration, and the leader has stepped down after the first."""
    made, leader = group(3)
    other = leader % 3 + 1
    core = made.replicas[leader]
    for number, target in enumerate((other, leader), 1):
        core.on_client_message(-1, wire.Query(number, "members.transfer", (str(target), 0)), made.now_ms)
    made.deliver_all()
    answers = [message.value for message in made.received[-1] if isinstance(message, wire.QueryAnswer)]
    assert answers[-1]["say"] != f"replica {leader} leads"
    assert not answers[-1]["done"]


def test_replace_by_address_is_done_once_successor_has_that_address() -> None:
    made, leader = group(3)
    old = leader % 3 + 1
    address = f"r{old}"
    made.isolate(old)
    made.ask(leader, "replace", address, address, address.encode())
    new = made.join(address)
    said = made.until_done(leader, "replace", address, address, address.encode())
    assert said == f"{address} is a member: replica {new}"
    assert old not in made.members(leader)


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        (("add", "r1", b"new"), "run `dthreading members replace 1 r1`"),
        (("remove", "1"), "it is the only member"),
        (("replace", "9", "r9", b"r9"), "there is no replica 9"),
        (("replace", "2", "r9", b"r9"), "replica 2 is not a member yet"),
        (("replace", "3", "r9", b"r9"), "replica 3 is no longer a member"),
        (("join", "elsewhere", b"1", "", 1), "which the others look for at r1"),
        (("transfer", "", 0), "is the only member"),
    ],
)
def test_request_that_cannot_be_carried_out_is_refused_with_its_reason(
    request_: tuple[object, ...], reason: str
) -> None:
    """Replica 2 is a learner, and replica 3 was dismissed."""
    made, leader = group(1)
    for address in "r2", "r3":
        made.ask(leader, "add", address, address.encode())
    made.until_done(leader, "remove", "3")
    answer = made.ask(leader, *request_)
    assert answer["refused"]
    assert reason in answer["say"]


def test_list_shows_whom_a_newcomer_replaces() -> None:
    made, leader = group(1)
    made.ask(leader, "replace", "1", "r2", b"r2")
    made.ask(leader, "add", "r3", b"r3")
    assert [row.get("replaces") for row in made.ask(leader, "list")["members"]] == [None, 1, None]
    assert [row["state"] for row in made.ask(leader, "list")["members"]] == ["up", "not reached", "not reached"]


def test_new_directory_at_a_running_learners_address_waits() -> None:
    """The request may be a late one from an earlier replica there, and would dismiss the learner."""
    made, leader = group(1)
    made.join("r2")
    made.pass_ms(200)
    assert made.ask(leader, "add", "r2", b"earlier")["say"] == "replica 2 may still be running at r2"


def test_transfer_to_an_unreachable_member_waits_at_a_new_leader_and_is_then_refused() -> None:
    made = Group(3)
    made.isolate(3)
    leader = made.leader()
    assert "a new leader is checking" in made.ask(leader, "transfer", "3", 0)["say"]
    made.pass_ms(1500)
    assert "replica 3 cannot be reached" in made.ask(leader, "transfer", "3", 0)["say"]


def test_replica_that_has_lost_its_data_takes_the_place_of_the_member_at_its_address() -> None:
    made, leader = group(3)
    old = other_than(leader)
    made.isolate(old)
    new = made.join(f"r{old}", replaces=f"r{old}")
    made.pass_ms(2 * PARTNER_MS)
    assert set(made.members(leader)) == {1, 2, 3, new} - {old}


def test_replica_at_a_members_address_is_not_admitted_unless_it_replaces_that() -> None:
    made, leader = group(3)
    answer = made.ask(leader, "join", f"r{other_than(leader)}", b"new", "", 0)
    assert "is the address of replica" in answer["say"]
    assert not made.replicas[leader].machine.roster.learners


def test_request_that_was_lost_with_the_leadership_is_logged_when_it_is_repeated() -> None:
    made, first = group(3)
    made.isolate(first)
    made.ask(first, "add", "fourth", b"fourth")
    made.pass_ms(3000)
    made.cut.clear()
    made.pass_ms(1000)
    made.until_done(made.leader(), "transfer", str(first), 0)
    assert not made.replicas[first].machine.roster.learners
    made.ask(first, "add", "fourth", b"fourth")
    assert [learner.address for learner in made.replicas[first].machine.roster.learners.values()] == ["fourth"]


def test_second_removal_waits_for_the_first() -> None:
    made, leader = group(5)
    first, second, *_ = (number for number in made.replicas if number != leader)
    made.held = {Accept}
    made.ask(leader, "remove", str(first))
    assert "another change" in made.ask(leader, "remove", str(second))["say"]


def test_admitted_learner_may_be_told_whom_to_replace() -> None:
    made, leader = group(3)
    old = other_than(leader)
    made.ask(leader, "add", "fourth", b"fourth")
    made.ask(leader, "replace", str(old), "fourth", b"fourth")
    assert [learner.replaces for learner in made.replicas[leader].machine.roster.learners.values()] == [old]


def test_two_members_can_be_replaced_at_the_same_time() -> None:
    made, leader = group(3)
    for old in 1, 2:
        made.ask(leader, "replace", str(old), f"new {old}", b"new %d" % old)
    assert [learner.replaces for learner in made.replicas[leader].machine.roster.learners.values()] == [1, 2]


def test_digits_of_another_script_name_no_replica() -> None:
    made, leader = group(3)
    assert "there is no replica" in made.ask(leader, "remove", "\N{ARABIC-INDIC DIGIT TWO}")["say"]


def test_new_leader_does_not_dismiss_a_learner_that_it_has_yet_to_hear() -> None:
    made, first = group(3)
    made.ask(first, "add", "fourth", b"fourth")
    made.replicas[first].paxos.hand_over()
    made.pass_ms(100)
    assert "may still be running" in made.ask(made.leader(), "add", "fourth", b"another")["say"]


def test_transfer_to_any_member_is_refused_if_none_can_take_over(monkeypatch: pytest.MonkeyPatch) -> None:
    made, leader = group(3)
    monkeypatch.setattr(made.replicas[leader].paxos, "present", lambda: frozenset({leader}))
    assert "any other member cannot be reached" in made.ask(leader, "transfer", "", 0)["say"]


def test_learner_without_any_entry_is_not_shown_as_caught_up() -> None:
    assert LearnerProgress(Learning(0, 0), now_ms=0).describe(chosen=3).startswith("catches up: 0 of 3 entries")


def test_list_shows_who_leads_and_who_is_not_reached() -> None:
    made, leader = group(3)
    away = other_than(leader)
    made.isolate(away)
    made.pass_ms(2_000, step_ms=100)
    rows = {row["replica"]: (row["role"], row["state"] == "up") for row in made.ask(leader, "list")["members"]}
    assert rows == {leader: ("leader", True), away: ("member", False), other_than(leader, away): ("member", True)}


@pytest.mark.parametrize("target", ["0", "2"])
def test_removal_of_an_id_that_was_never_assigned_is_refused(target: str) -> None:
    made, leader = group(1)
    assert made.ask(leader, "remove", target)["say"].startswith(f"there is no replica {target} ")


def test_id_of_thousands_of_digits_names_no_replica() -> None:
    made, leader = group(1)
    assert made.ask(leader, "remove", "1" * 5000)["refused"]


def test_same_request_is_logged_again_once_its_first_command_is_applied() -> None:
    made, leader = group(1)
    for _ in range(2):
        made.ask(leader, "add", "r2", b"r2")
        (learner,) = made.replicas[leader].machine.roster.learners
        made.until_done(leader, "remove", str(learner))
    assert learner == 3


def test_running_learner_does_not_hold_up_one_at_another_address() -> None:
    made, leader = group(1)
    made.join("r2")
    made.pass_ms(200)
    assert made.ask(leader, "add", "r3", b"r3")["say"] == "r3 is being admitted"


def test_member_at_a_reused_address_can_be_replaced_by_that_address() -> None:
    made, leader = group(3)
    address = f"r{other_than(leader)}"
    successor = made.join(address, replaces=address)
    made.until_done(leader, "replace", address, address, address.encode())
    made.ask(leader, "replace", address, "r9", b"r9")
    assert [learner.replaces for learner in made.replicas[leader].machine.roster.learners.values()] == [successor]


@pytest.mark.parametrize("excess", [0, 1])
def test_address_is_refused_only_beyond_the_longest_name(excess: int) -> None:
    made, leader = group(1)
    assert made.ask(leader, "add", "r" * (NAME_BYTES_MAX + excess), b"r2").get("refused", False) == bool(excess)


def test_removal_of_the_only_member_is_refused_at_once_by_a_new_leader() -> None:
    made = Group(1)
    assert made.ask(made.leader(), "remove", "1")["refused"]


def test_replacement_goes_on_if_the_old_member_is_removed_meanwhile() -> None:
    made, leader = group(3)
    request = "replace", str(other_than(leader)), "new", b"new"
    made.ask(leader, *request)
    made.until_done(leader, "remove", str(other_than(leader)))
    assert made.ask(leader, *request)["say"] == "replica 4 at new is not reached: is its process running?"
