# SPDX-License-Identifier: Apache-2.0
"""Phase 2 on the leader: counting a quorum, the window of proposals, and what is sent to each follower."""

import pytest

from replicas.paxos import leader as leader_module
from replicas.paxos import log
from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Accepted, Truncated
from replicas.paxos.values import ENTRY_OVERHEAD_BYTES, Ballot
from tests.replicas.paxos.harness import TIMING, Bench, only


def test_quorum_counts_distinct_acceptors() -> None:
    bench = Bench(5)
    paxos = bench.elect(1)
    bench.propose(1, b"a")
    bench.take(1)
    bench.sync(1)
    slot = paxos._log.last
    for _ in range(5):
        paxos.step(2, Accepted(paxos.ballot, slot, slot, 0))
    assert paxos.chosen < slot
    paxos.step(3, Accepted(paxos.ballot, slot, slot, 0))
    assert paxos.chosen == slot


def test_acknowledgement_from_non_member_or_other_ballot_is_ignored() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.propose(1, b"a")
    bench.take(1)
    bench.sync(1)
    slot = paxos._log.last
    paxos.step(9, Accepted(paxos.ballot, slot, slot, 0))
    paxos.step(2, Accepted(Ballot(0, 1), slot, slot, 0))
    assert paxos.chosen < slot


def test_follower_quorum_commits_without_leaders_sync() -> None:
    bench = Bench(3)
    bench.elect(1)
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    assert bench.nodes[1].values == [b"a"]
    assert bench.nodes[1].waiting


def test_leader_does_not_count_itself_before_sync() -> None:
    """Otherwise a single durable copy would count as two."""
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    assert bench.nodes[1].values == []
    bench.nodes[1].holds_disk = False
    bench.pump()
    assert bench.nodes[1].values == [b"a"]


def test_lost_accept_is_resent() -> None:
    """The reply to a heartbeat shows what the follower has received, and the leader continues from there."""
    bench = Bench(3)
    bench.elect(1)
    bench.cut = {(1, 2), (1, 3)}
    bench.propose(1, b"a")
    bench.pump()
    bench.heal()
    bench.propose(1, b"b")
    bench.pump()
    assert bench.nodes[1].values == []
    bench.run(240)
    assert all(node.values == [b"a", b"b"] for node in bench.nodes.values())


def test_inform_sends_commit_to_follower_immediately() -> None:
    """A client of that follower waits for the entry, and the next heartbeat may be far off."""
    bench = Bench(3)
    bench.elect(1)
    bench.propose(1, b"a")
    bench[1].inform(2)
    bench[1].inform(9)
    bench.pump()
    assert bench.nodes[2].values == [b"a"]
    assert bench.nodes[3].values == []
    bench[2].inform(3)  # does nothing on a follower


def test_sent_position_is_tracked_per_follower(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two followers lack the same entries, but one has too many unacknowledged pages to be sent more."""
    monkeypatch.setattr(leader_module, "PAGES_IN_FLIGHT", 2)
    bench = Bench(5)
    leader = bench.elect(1)
    bench.cut = {(2, 1)}  # its acknowledgements are lost
    for value in (b"a", b"b"):
        bench.propose(1, value)
        bench.pump()
    bench.propose(1, b"c")
    leader.confirm("so that each of them is told something")
    for target, message in leader.take().send_now:
        if isinstance(message, Accept):
            assert message.values == ((b"c",) if target != 2 else ()), f"to {target}"
            assert leader._leadership is not None
            assert leader._leadership.followers[target].sent == message.first + len(message.values) - 1


def test_followers_at_same_position_share_accept_message() -> None:
    """The daemon then encodes it only once."""
    bench = Bench(3)
    bench.elect(1)
    bench.propose(1, b"a", b"b")
    accepts = only(bench[1].take().send_now, Accept)
    assert len(accepts) == 2
    assert accepts[0] is accepts[1]
    assert accepts[0].values == (b"a", b"b")


def test_proposal_window_limits_entries_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A value larger than the whole window is still proposed, alone."""
    monkeypatch.setattr(leader_module, "WINDOW_ENTRIES", 3)
    monkeypatch.setattr(leader_module, "WINDOW_BYTES", 1000)
    bench = Bench(3)
    bench.elect(1)
    assert None not in bench.propose(1, b"a", b"b", b"c")
    assert bench.propose(1, b"d") == [None]
    bench.pump()
    assert None not in bench.propose(1, bytes(5000))
    assert bench.propose(1, b"e") == [None]
    bench.pump()
    assert None not in bench.propose(1, bytes(900))
    assert bench.propose(1, bytes(200)) == [None]


def test_unsynced_entries_count_against_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader whose disk lags would otherwise run ahead of it without bound."""
    monkeypatch.setattr(leader_module, "WINDOW_ENTRIES", 3)
    bench = Bench(3)
    bench.elect(1)
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a", b"b", b"c")
    bench.pump()
    assert bench.nodes[1].values == [b"a", b"b", b"c"]
    assert bench.propose(1, b"d") == [None]
    bench.nodes[1].holds_disk = False
    bench.pump()
    assert bench.propose(1, b"d") != [None]


def test_pages_in_flight_to_silent_follower_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The remaining entries are sent in larger pages once the follower answers."""
    monkeypatch.setattr(leader_module, "PAGES_IN_FLIGHT", 2)
    bench = Bench(3)
    bench.elect(1)
    bench.nodes[3].holds_disk = True
    for number in range(6):
        bench.propose(1, b"%d" % number)
        bench.pump()
    assert bench[3]._log.last == bench[1]._log.last - 4
    bench.nodes[3].holds_disk = False
    bench.pump()
    assert bench[3]._log.last == bench[1]._log.last


def test_long_backlog_is_sent_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "PAGE_ENTRIES", 2)
    monkeypatch.setattr(leader_module, "PAGE_ENTRIES", 2)
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, *[b"%d" % number for number in range(7)])
    bench.pump()
    bench.down = set()
    sizes = []
    bench.tick(120)
    bench.pump(lambda s, t, m: sizes.append(len(m.values)) is None if isinstance(m, Accept) else True)
    bench.run(400)
    assert max(sizes) <= 2
    assert bench.nodes[3].values == bench.nodes[1].values


def test_reordered_acknowledgement_does_not_restart_catch_up() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.propose(1, b"a")
    bench.pump()
    leadership = paxos._leadership
    leadership.base += 1  # as if the leader's base were slot 2
    paxos.step(2, Accepted(paxos.ballot, 0, 0, 0))
    assert not leadership.followers[2].catching_up
    assert leadership.followers[2].acked == paxos.chosen


def test_heartbeats_in_one_iteration_are_coalesced() -> None:
    """A round for reads and a periodic heartbeat share one message."""
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos._leadership.start_heartbeat()
    beat = paxos._leadership.start_heartbeat()
    assert {accept.heartbeat for accept in only(paxos.take().send_now, Accept)} == {beat}


@pytest.mark.parametrize("late_ms", [40, 140, 260, 380])
def test_lost_accept_is_resent_despite_slow_replies(late_ms: int) -> None:
    """Several heartbeats are sent before the first is answered."""
    bench = Bench(3)
    bench.elect(1)
    bench.cut = {(1, 2), (1, 3)}
    bench.propose(1, b"a")
    bench.pump()
    bench.heal()
    late: list[tuple[int, int, Accepted]] = []

    def arrives(source: int, target: int, message: object) -> bool:
        if isinstance(message, Accepted):
            late.append((bench.now_ms + late_ms, source, message))
        return not isinstance(message, Accepted)

    for _ in range(100):
        bench.tick(20)
        bench.pump(arrives)
        while late and late[0][0] <= bench.now_ms:
            _, source, message = late.pop(0)
            bench[1].step(source, message)
    assert all(node.values == [b"a"] for node in bench.nodes.values())


def test_leader_reports_silent_and_lagging_followers_and_a_follower_reports_none() -> None:
    bench = Bench(3)
    leader = bench.elect(1)
    bench.down = {3}
    bench.propose(1, b"a", b"b")
    bench.run(TIMING.election_ms - 100)
    assert (leader.silent(), leader.behind(), leader.last_proposed) == (set(), {2: 0, 3: 2}, 3)
    bench.run(200)
    assert leader.silent() == {3}
    assert (bench[2].silent(), bench[2].behind(), bench[2].last_proposed) == (set(), {}, 0)


def test_leader_has_output_due_only_for_a_proposal_a_confirmation_or_a_heartbeat() -> None:
    bench = Bench(3)
    leader = bench.elect(1)
    for cause in (
        lambda: bench.propose(1, b"a"),
        lambda: leader.confirm("read"),
        lambda: bench.tick(TIMING.heartbeat_ms),
    ):
        assert not any(bench[replica].due for replica in bench.nodes)
        cause()
        assert leader.due
        bench.pump()


def test_followers_at_different_slots_get_their_own_entries() -> None:
    bench = Bench(3)
    leader = bench.elect(1)
    bench.propose(1, b"a")
    bench.pump(lambda _source, target, _message: target != 3)
    bench.tick(TIMING.heartbeat_ms)
    bench.take(1)
    for _, target, heartbeat in bench.flight:
        bench[target].step(1, heartbeat)
        for _, answer in bench[target].take().send_now:
            leader.step(target, answer)
    bench.propose(1, b"b")
    assert {target: sent.values for target, sent in leader.take().send_now} == {2: (b"b",), 3: (b"a", b"b")}


def test_follower_that_keeps_up_is_not_sent_to_a_snapshot() -> None:
    bench = Bench(3)
    leader = bench.elect(1)
    leader.compact(leader.chosen, leader.chain)
    bench.tick(TIMING.heartbeat_ms)
    assert not only(leader.take().send_now, Truncated)


def test_acknowledgement_makes_room_only_for_the_pages_that_it_covers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_module, "PAGES_IN_FLIGHT", 2)
    bench = Bench(3)
    bench.elect(1)
    bench.nodes[3].holds_disk = True
    for number in range(3):
        bench.propose(1, b"%d" % number)
        bench[1].confirm("so that the follower reports its progress")
        bench.pump()
    assert bench[3]._log.last == bench[1]._log.last - 1


@pytest.mark.parametrize("is_window_trimmed", [False, True])
def test_large_entries_are_sent_in_pages_of_limited_size(
    monkeypatch: pytest.MonkeyPatch, is_window_trimmed: bool
) -> None:
    """A larger message would end the connection, each time that it is sent."""
    monkeypatch.setattr(leader_module, "PAGE_BYTES", 1500)
    monkeypatch.setattr(log, "PAGE_BYTES", 1500)
    if is_window_trimmed:
        monkeypatch.setattr(leader_module, "WINDOW_ENTRIES", 1)
    bench = Bench(3)
    bench.elect(1)
    bench.cut = {(1, 3)}
    for _ in range(3):
        bench.propose(1, bytes(1000))
        bench.pump()
    bench.heal()
    bench.tick(TIMING.heartbeat_ms)
    sent = []
    bench.pump(lambda *message: sent.append(message) is None)
    assert [len(page.values) for page in only(sent, Accept) if page.values] == [1, 1, 1]


@pytest.mark.parametrize(("limit", "value"), [("WINDOW_ENTRIES", 3), ("WINDOW_BYTES", 3 * (ENTRY_OVERHEAD_BYTES + 99))])
def test_window_is_filled_exactly_to_its_limit(monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(leader_module, limit, value)
    bench = Bench(3)
    bench.elect(1)
    for slots in [2, 3, 4], [5, 6, 7]:
        assert bench.propose(1, *[bytes(99)] * 4) == [*slots, None]
        bench.pump()


def test_lost_pages_no_longer_count_as_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are never acknowledged, so the follower would get no entry again."""
    monkeypatch.setattr(leader_module, "PAGES_IN_FLIGHT", 1)
    bench = Bench(3)
    bench.elect(1)
    bench.propose(1, b"a")
    bench.pump(lambda _source, target, _message: target != 3)
    bench.run(2 * TIMING.heartbeat_ms)
    assert bench.nodes[3].values == [b"a"]


def test_late_answer_to_an_earlier_heartbeat_does_not_resend_entries() -> None:
    bench = Bench(3)
    leader = bench.elect(1)
    bench.propose(1, b"a")
    leader.confirm("read")
    heartbeat = only(leader.take().send_now, Accept)[0].heartbeat
    leader.step(2, Accepted(leader.ballot, 1, 1, heartbeat - 1))
    assert leader.take().send_now == []


def test_late_report_of_a_follower_that_has_just_joined_does_not_hold_back_entries() -> None:
    bench = Bench(3)
    bench.elect(1).hand_over(2)
    bench.pump(lambda _source, _target, message: not isinstance(message, Accept))
    leader = bench[2]
    for upto in 1, 0:
        leader.step(3, Accepted(leader.ballot, upto, upto, 0))
    leader.step(1, Accepted(leader.ballot, 2, 2, 0))
    bench.propose(2, b"a")
    assert {target: sent.values for target, sent in leader.take().send_now} == {1: (b"a",), 3: (b"a",)}


def test_pages_of_a_backlog_do_not_wait_for_acknowledgements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "PAGE_ENTRIES", 1)
    monkeypatch.setattr(leader_module, "PAGE_ENTRIES", 1)
    bench = Bench(2)
    leader = bench.elect(1)
    bench.propose(1, b"a", b"b")
    assert [page.values for _ in range(2) for _, page in leader.take().send_now] == [(b"a",), (b"b",)]
    assert not leader.due


def test_informed_follower_is_sent_the_commit_once_and_not_before_it_is_chosen() -> None:
    bench = Bench(2)
    leader = bench.elect(1)
    (slot,) = bench.propose(1, b"a")
    leader.inform(2)
    leader.synced(leader.take().batch)
    assert leader.take().send_now == []
    leader.step(2, Accepted(leader.ballot, slot, slot, 0))
    assert [sent.commit for _, sent in leader.take().send_now] == [slot]
    assert not leader.due
    leader.inform(2)
    assert leader.take().send_now == []


def test_inform_sends_a_commit_that_is_chosen_already() -> None:
    bench = Bench(3)
    leader = bench.elect(1)
    bench.propose(1, b"a")
    bench.pump()
    leader.inform(2)
    bench.pump()
    assert bench.nodes[2].values == [b"a"]


@pytest.mark.parametrize(("size", "role"), [(2, Role.FOLLOWER), (3, Role.LEADER)])
def test_follower_counts_as_silent_after_exactly_an_election_timeout(size: int, role: Role) -> None:
    bench = Bench(size)
    leader = bench.elect(1)
    bench.down = {2}
    bench.run(TIMING.election_ms - 20)
    bench.tick(19)
    assert 2 in leader.present() - leader.silent()
    bench.tick(1)
    assert leader.role is role
    assert 2 not in leader.present()
    assert leader.silent() == ({2} if role is Role.LEADER else set())
