# SPDX-License-Identifier: Apache-2.0
"""Paxos phase 2 on leader and follower: acknowledgements, quorum counting, and fetching chosen entries."""

from __future__ import annotations

import pytest

from replicas.paxos import leader as leader_module
from replicas.paxos import log
from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Accepted, Chosen, Fetch, PreVote, PreVoteGranted, Promise, Refuse, Truncated
from replicas.paxos.values import Ballot, ChosenTo, Durable, EntryKind
from tests.replicas.paxos.harness import COMMAND, Bench, accept, core, entry, only, settle


def test_acknowledgement_is_sent_only_after_sync() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a"))
    output = paxos.take()
    assert entry(1, (1, 2), b"a") in output.persist
    assert only(output.send_after_sync, Accepted) == [Accepted(Ballot(1, 2), 1, 1, 0)]
    assert not only(output.send_now, Accepted)


def test_heartbeat_reply_is_immediate_and_omits_unsynced_entries() -> None:
    """Otherwise one slow sync could cost the leadership."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, beat=1))
    settle(paxos)
    paxos.step(2, accept((1, 2), 1, b"a", beat=2))
    output = paxos.take()
    assert only(output.send_now, Accepted) == [Accepted(Ballot(1, 2), 0, 1, 2)]
    assert only(output.send_after_sync, Accepted) == [Accepted(Ballot(1, 2), 1, 1, 0)]


def test_heartbeat_reply_at_new_ballot_waits_for_promise_sync() -> None:
    """Following a ballot implies promising it, and a promise must be durable before it is reported."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, beat=1))
    output = paxos.take()
    assert not only(output.send_now, Accepted)
    assert only(output.send_after_sync, Accepted)


def test_lower_accept_is_refused() -> None:
    paxos = core(durable=Durable(promised=Ballot(5, 3)))
    paxos.step(2, accept((4, 2), 1, b"a"))
    assert only(settle(paxos), Refuse) == [Refuse(Ballot(5, 3), 0)]
    assert paxos._log.last == 0


def test_accept_from_non_owner_of_ballot_is_ignored() -> None:
    paxos = core()
    paxos.step(3, accept((1, 2), 1, b"a"))
    assert not settle(paxos)


def test_stale_entries_below_base_are_not_acknowledged_or_chosen() -> None:
    """Slots 1 to 3 hold values that a deposed leader sent only to this follower. The new leader's base is 4 and its
    commit is 3, so the follower must fetch those slots instead of delivering or acknowledging its own.
    """
    junk = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), b"junk") for s in (1, 2, 3)))
    paxos = core(durable=junk)
    chain = 0
    for slot, value in enumerate((b"a", b"b", b"c"), 1):
        chain = log.link(chain, entry(slot, (2, 2), value))
    paxos.step(2, accept((2, 2), 4, b"d", base=4, commit=3, chain=chain, beat=1))
    output = paxos.take()
    assert only(output.send_now, Fetch) == [Fetch(1)]
    paxos.synced(output.batch)
    later = paxos.take()
    assert not output.chosen + later.chosen
    answers = only(output.send_now + output.send_after_sync + later.send_now + later.send_after_sync, Accepted)
    assert answers
    assert all(answer.upto < 3 for answer in answers)

    kinds = bytes([COMMAND] * 3)
    paxos.step(2, Chosen(1, kinds, (b"a", b"b", b"c"), 3, Ballot(2, 2)))
    output = paxos.take()
    paxos.synced(output.batch)
    output = paxos.take()
    assert [e.value for e in output.chosen] == [b"a", b"b", b"c"]
    assert only(output.send_now, Accepted)[-1].upto == 3, "now it takes part"


def test_floor_rises_only_over_entries_of_current_ballot() -> None:
    """Slot 2 still holds another leader's value."""
    junk = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), b"junk") for s in (1, 2)))
    paxos = core(durable=junk)
    paxos.step(2, accept((2, 2), 1, b"a", commit=2))
    settle_chosen = []
    for _ in range(3):
        output = paxos.take()
        settle_chosen += output.chosen
        paxos.synced(output.batch or 1)
    assert [e.value for e in settle_chosen] == [b"a"]


def test_entries_after_gap_are_ignored() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a"))
    paxos.step(2, accept((1, 2), 3, b"c", beat=1))
    assert paxos._log.last == 1
    answers = only(settle(paxos), Accepted)
    assert max(answer.upto for answer in answers) == 1


def test_old_or_short_accept_does_not_truncate_log() -> None:
    """The accepted entries may be chosen, whatever a delayed message says."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a", b"b", b"c"))
    settle(paxos)
    paxos.step(2, accept((1, 2), 1, b"a"))
    assert paxos._log.last == 3
    paxos.step(3, accept((2, 3), 1, b"x"))
    settle(paxos)
    assert [e.value for e in paxos._log.span(1, 3)] == [b"x", b"b", b"c"]


def test_chosen_slots_count_as_accepted_at_later_ballots() -> None:
    """The leader therefore does not send them again."""
    known = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), b"%d" % s) for s in (1, 2, 3)), chosen=3)
    paxos = core(durable=known)
    paxos.step(2, accept((2, 2), 2, base=2, beat=1))
    assert max(answer.upto for answer in only(settle(paxos), Accepted)) == 3


def test_chosen_slots_do_not_count_at_earlier_ballots() -> None:
    """Leader 1 alone wrote `w` to slot 1 under (1, 1). Others chose `v` under (2, 2), which replica 3 learns from a
    page while it has promised only (1, 1). If it then acknowledged slot 1 to leader 1, the two would choose `w`.
    """
    paxos = core(3, durable=Durable(promised=Ballot(1, 1)))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"v",), 1, Ballot(2, 2)))
    settle(paxos)
    assert paxos.promised == Ballot(2, 2)
    paxos.step(1, accept((1, 1), 1, b"w", beat=1))
    sent = settle(paxos)
    assert not only(sent, Accepted)
    assert only(sent, Refuse)


def test_fetched_entry_does_not_lower_accepted_ballot() -> None:
    """Replica 3 accepted `v` under (4, 2) as part of the quorum that chose it. If a page overwrote that with a lower
    ballot and a crash lost the floor, a later candidate could prefer an unchosen value of a ballot in between.
    """
    paxos = core(3, durable=Durable(promised=Ballot(4, 2), entries=(entry(1, (4, 2), b"v"),)))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"v",), 1, Ballot(4, 2)))
    assert paxos._log.get(1).ballot >= Ballot(4, 2)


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


def test_restarted_leader_uses_higher_ballot_and_recovers_writes() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    ballot = paxos.ballot
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a")
    bench.pump()
    bench.nodes[1].holds_disk = False
    bench.nodes[1].restart(bench.now_ms)
    assert bench[1].promised == ballot
    bench.now_ms += 1000
    bench.elect(1)
    assert bench[1].ballot > ballot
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


def test_restarted_follower_resumes_from_its_durable_log() -> None:
    """Entries that it accepted at this ballot before the crash are not sent again."""
    bench = Bench(3)
    bench.elect(1)
    bench.propose(1, b"a", b"b")
    bench.pump()
    bench.nodes[2].restart(bench.now_ms)
    bench.flight.clear()
    bench.tick(120)
    bench.pump(lambda source, target, message: not (isinstance(message, Accept) and target == 2 and message.values))
    assert bench[2].chosen == bench[1].chosen
    bench.propose(1, b"c")
    bench.run(240)
    assert bench.nodes[2].values == [b"a", b"b", b"c"]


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


def test_follower_behind_truncated_log_fetches_snapshot() -> None:
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, *[b"%d" % number for number in range(7)])
    bench.pump()
    chosen, chain = bench[1].chosen, bench[1].chain
    bench[1].compact(chosen, chain)
    bench.down = set()
    bench.run(300)
    assert bench.nodes[3].fetch_snapshot_from == 1
    bench[3].installed(chosen, bench[1].configuration, chain, bench[1].promised)
    bench.propose(1, b"after")
    bench.run(300)
    assert bench.nodes[3].values == [b"after"]
    assert bench[3].chain == bench[1].chain


def test_stale_truncated_message_triggers_no_snapshot_fetch() -> None:
    """Fetching a snapshot needlessly could take minutes."""
    paxos = core()
    paxos.step(2, Chosen(1, bytes([COMMAND] * 3), (b"a", b"b", b"c"), 3, Ballot(1, 2)))
    for first_kept in (1, 4):
        paxos.step(3, Truncated(first_kept))
        assert paxos.take().fetch_snapshot_from is None
    paxos.step(3, Truncated(5))
    assert paxos.take().fetch_snapshot_from == 3


def test_fetch_retries_are_rate_limited() -> None:
    """The clock advances in milliseconds, and each request is answered with a page."""
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9, commit=8, chain=1))
    assert only(settle(paxos), Fetch) == [Fetch(1)]
    asked = 0
    for now_ms in range(1, 450):
        paxos.tick(now_ms)
        asked += len(only(settle(paxos), Fetch))
    assert asked == 2, "each fifth of a second"


def test_snapshot_fetch_is_retried_until_installed() -> None:
    """After a failed fetch the daemon simply waits for the next request."""
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, b"a")
    bench.pump()
    bench[1].compact(bench[1].chosen, bench[1].chain)
    bench.down = set()
    for _ in range(2):
        bench.nodes[3].fetch_snapshot_from = None
        bench.run(500)
        assert bench.nodes[3].fetch_snapshot_from == 1


def test_lost_fetch_is_retried() -> None:
    bench = Bench(3)
    bench.elect(1)
    bench.down = {3}
    bench.propose(1, b"a")
    bench.pump()
    bench.run(200)
    bench.down = {1}
    bench.now_ms += 600
    bench[2]._election.deadline_ms = bench.now_ms
    bench.tick(1)
    bench.pump(lambda source, target, message: not isinstance(message, Chosen))
    assert bench.nodes[3].values == []
    bench.run(400)
    assert bench.nodes[3].values == [b"a"]


def test_fetch_is_answered_with_chosen_page_or_truncated() -> None:
    """A fetch beyond the chosen entries gets no reply."""
    paxos = core(durable=Durable(entries=tuple(entry(s, (1, 2), b"%d" % s) for s in (1, 2, 3)), chosen=2))
    paxos.step(3, Fetch(1))
    assert settle(paxos) == [(3, Chosen(1, bytes([COMMAND] * 2), (b"1", b"2"), 2, Ballot(0, 0)))]
    paxos.step(3, Fetch(3))
    assert settle(paxos) == []
    paxos.compact(1, paxos._log.chain_at(1))
    paxos.step(3, Fetch(1))
    assert settle(paxos) == [(3, Truncated(2))]
    paxos.step(3, Fetch(2))
    kept = Chosen(2, bytes([COMMAND]), (b"2",), 2, Ballot(0, 0))
    assert settle(paxos) == [(3, kept)], "whoever has the snapshot needs this one next, and would wait for ever"


def test_chosen_floor_is_persisted_with_other_records() -> None:
    """It needs no sync of its own."""
    bench = Bench(3)
    bench.elect(1)
    for value in (b"a", b"b"):
        bench.propose(1, value)
        bench.pump()
    bench.nodes[1].restart(bench.now_ms)
    output = bench[1].take()
    assert output.chosen
    assert not output.persist
    assert ChosenTo(0) not in output.persist


def test_new_leader_is_not_ready_until_leads_entry_is_chosen() -> None:
    """Until then it confirms no read and no keepalive: something may have been chosen that it has not applied yet."""
    bench = Bench(3)
    bench[1]._election.deadline_ms = 0
    bench.tick(1, 1)
    bench.pump(lambda source, target, message: not isinstance(message, Accepted))
    assert bench[1].role is Role.LEADER
    assert not bench[1].ready
    assert bench[1].propose(b"x") is None
    assert not bench[1].confirm("read")
    bench.run(200)
    assert bench[1].ready
    assert bench[1].confirm("read")
    leads = [e for e in bench.nodes[2].chosen if e.kind == EntryKind.LEADS]
    assert len(leads) == 1
    assert bench[2].ballot_in_force == bench[1].ballot


@pytest.mark.parametrize("older", [Ballot(3, 3), Ballot(5, 1)])
def test_ballot_in_force_never_decreases(older: Ballot) -> None:
    """Otherwise reproposing an older LEADS entry would make that leader's Expire entries valid again."""
    from replicas.paxos.values import encode_ballot

    leads = int(EntryKind.LEADS)
    paxos = core()
    values = (encode_ballot(Ballot(5, 2)), encode_ballot(older))
    paxos.step(2, Accept(Ballot(6, 2), 1, 1, bytes([leads, leads]), values, 2, 0, 0))
    paxos._chain_check = (0, 0)
    settle(paxos)
    assert paxos.chosen == 2
    assert paxos.ballot_in_force == Ballot(5, 2)


def test_leader_ignores_late_replies_to_earlier_roles() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    before = paxos.chosen
    paxos.step(2, PreVoteGranted(Ballot(1, 1), 0))
    paxos.step(2, Promise(paxos.ballot, 1, (), 0, (), 0))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"x",), 1, Ballot(9, 9)))
    paxos.step(2, Truncated(100))
    bench[2].step(3, Accepted(paxos.ballot, 1, 1, 0))
    output = paxos.take()
    assert paxos.ready
    assert paxos.chosen == before
    assert output.fetch_snapshot_from is None


def test_pre_vote_changes_no_state() -> None:
    paxos = core()
    paxos.step(2, PreVote(Ballot(7, 2)))
    output = paxos.take()
    assert only(output.send_now, PreVoteGranted) == [PreVoteGranted(Ballot(7, 2), 0)]
    assert not output.persist
    assert paxos.promised == Ballot(0, 0)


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
    paxos._leadership.beat()
    beat = paxos._leadership.beat()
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
