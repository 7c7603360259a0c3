# SPDX-License-Identifier: Apache-2.0
"""Paxos phase 1: promises, paging, reproposed values, and catch-up of lagging candidates."""

import pytest

from replicas.paxos import log, values
from replicas.paxos.consensus import Role
from replicas.paxos.messages import Chosen, Fetch, Prepare, PreVote, PreVoteGranted, Promise, Refuse
from replicas.paxos.values import Ballot, Durable, Entry, EntryKind, HistoriesDiffer, Promised, encode_ballot
from tests.replicas.paxos.harness import Bench, accept, configuration, core, drain, entry, only


def candidate(durable: Durable, ids: tuple[int, ...] = (1, 2, 3)):
    """Replica 1 after a granted pre-vote, with its own promise on disk and its Prepares sent."""
    paxos = core(1, ids, durable)
    paxos.tick(260)
    wanted = only(paxos.take().send_now, PreVote)[0].ballot
    for voter in ids[1:]:
        paxos.step(voter, PreVoteGranted(wanted, durable.chosen))
    prepares = only(drain(paxos), Prepare)
    assert prepares
    return paxos, prepares[0]


def proposed(paxos):
    """The entries above the floor, as (kind, value)."""
    return [(e.kind, e.value) for e in paxos._log.span(paxos.chosen + 1, paxos._log.last)]


def leads(slot: int, ballot: tuple[int, int]) -> Entry:
    """A LEADS entry as its own leader proposed it."""
    return Entry(slot, Ballot(*ballot), EntryKind.LEADS, encode_ballot(Ballot(*ballot)))


def test_promise_is_sent_only_after_sync() -> None:
    """Otherwise a crash could lose a promise that a leader relies on."""
    paxos = core()
    paxos.step(2, Prepare(Ballot(1, 2), 1, False))
    output = paxos.take()
    assert Promised(Ballot(1, 2)) in output.persist
    assert only(output.send_after_sync, Promise)
    assert not only(output.send_now, Promise)


def test_prepare_is_sent_only_after_own_promise_is_synced() -> None:
    """Otherwise a restarted leader could use one ballot for two values."""
    paxos = core()
    paxos.tick(260)
    ballot = only(paxos.take().send_now, PreVote)[0].ballot
    paxos.step(2, PreVoteGranted(ballot, 0))
    output = paxos.take()
    assert Promised(ballot) in output.persist
    assert not only(output.send_now, Prepare)
    assert len(only(output.send_after_sync, Prepare)) == 2


def test_own_promise_counts_only_after_sync() -> None:
    """A candidate is an acceptor like the others, and a crash could lose its unsynced promise."""
    paxos = core()
    paxos.tick(260)
    ballot = only(paxos.take().send_now, PreVote)[0].ballot
    paxos.step(2, PreVoteGranted(ballot, 0))
    batch = paxos.take().batch
    paxos.step(2, Promise(ballot, 1, (), 0, (), 0))
    assert paxos.role is Role.CANDIDATE
    paxos.synced(batch)
    assert paxos.role is Role.LEADER


def test_lower_prepare_is_refused_with_promised_ballot() -> None:
    paxos = core(durable=Durable(promised=Ballot(5, 3)))
    paxos.step(2, Prepare(Ballot(4, 2), 1, False))
    assert only(drain(paxos), Refuse) == [Refuse(Ballot(5, 3), 0)]


def test_value_with_highest_ballot_is_reproposed() -> None:
    """The new leader proposes it under its own ballot."""
    old = Durable(promised=Ballot(3, 1), entries=(entry(1, (2, 2), b"mine"), entry(2, (3, 1), b"newest")))
    paxos, prepare = candidate(old)
    reports = (entry(1, (3, 3), b"newer"), entry(2, (1, 2), b"old"))
    paxos.step(2, Promise(prepare.ballot, 1, reports, 0, (), 0))
    assert [value for _, value in proposed(paxos)][:2] == [b"newer", b"newest"]
    assert {e.ballot for e in paxos._log.span(1, paxos._log.last)} == {prepare.ballot}


def test_gap_in_promises_is_filled_with_noop() -> None:
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (entry(3, (1, 2), b"x"),), 0, (), 0))
    assert proposed(paxos)[:3] == [(EntryKind.NOOP, b""), (EntryKind.NOOP, b""), (EntryKind.COMMAND, b"x")]


def test_older_ballot_after_leads_entry_is_not_reproposed() -> None:
    """A leader proposes LEADS after everything that may have been chosen before. A value of an older ballot after it
    was never chosen, and reproposing it would apply it without its predecessors. (This is Zab's "primary order": a call
    must not be applied without the attach before it.)
    """
    stale = (entry(1, (11, 1), b"call"), entry(2, (11, 1), b"attach"), entry(3, (11, 1), b"call on that"))
    paxos, prepare = candidate(Durable(promised=Ballot(12, 2), entries=stale))
    ballot_in_force = leads(2, (12, 2))
    paxos.step(2, Promise(prepare.ballot, 1, (entry(1, (12, 2), b"call"), ballot_in_force), 0, (), 0))
    assert paxos.role is Role.LEADER
    assert proposed(paxos)[:3] == [
        (EntryKind.COMMAND, b"call"),
        (EntryKind.LEADS, ballot_in_force.value),
        (EntryKind.NOOP, b""),
    ]


def test_older_ballot_after_chosen_leads_entry_is_not_reproposed() -> None:
    """Here the LEADS entry is below the floor."""
    ballot_in_force = leads(1, (12, 2))
    kept = (ballot_in_force, entry(2, (11, 1), b"call on what was lost"))
    paxos, prepare = candidate(Durable(promised=Ballot(12, 2), entries=kept, chosen=1))
    paxos.step(2, Promise(prepare.ballot, 2, (), 1, (), 0))
    assert paxos.role is Role.LEADER
    assert proposed(paxos)[0] == (EntryKind.NOOP, b"")


def test_same_or_later_ballot_after_leads_entry_is_reproposed() -> None:
    """Such a value may have been chosen."""
    ballot_in_force = leads(1, (12, 2))
    kept = (ballot_in_force, entry(2, (12, 2), b"own"), entry(3, (13, 3), b"later"))
    paxos, prepare = candidate(Durable(promised=Ballot(13, 3), entries=kept))
    paxos.step(2, Promise(prepare.ballot, 1, (), 0, (), 0))
    assert [value for _, value in proposed(paxos)][1:3] == [b"own", b"later"]


def test_reproposed_leads_entry_keeps_its_original_ballot() -> None:
    """A later leader has reproposed only the LEADS entry. The values after it may have been chosen under the original
    ballot, so the later ballot must not rule them out.
    """
    again = leads(1, (12, 2))._replace(ballot=Ballot(13, 3))
    paxos, prepare = candidate(Durable(promised=Ballot(13, 3), entries=(again, entry(2, (12, 2), b"own"))))
    paxos.step(2, Promise(prepare.ballot, 1, (), 0, (), 0))
    assert [value for _, value in proposed(paxos)][1] == b"own"


def test_promise_counts_only_after_last_page() -> None:
    """A value on the second page may be the chosen one."""
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (entry(1, (1, 2), b"a"),), 0, (), 2))
    assert paxos.role is Role.CANDIDATE
    assert only(drain(paxos), Prepare) == [Prepare(prepare.ballot, 2, False)]
    paxos.step(2, Promise(prepare.ballot, 2, (entry(2, (1, 2), b"b"),), 0, (), 0))
    assert paxos.role is Role.LEADER
    assert [value for _, value in proposed(paxos)][:2] == [b"a", b"b"]


def test_duplicate_or_stale_promise_page_is_ignored() -> None:
    """A duplicate of the first page must not count as the last."""
    paxos, prepare = candidate(Durable(), (1, 2, 3, 4, 5))
    page = Promise(prepare.ballot, 1, (entry(1, (1, 2), b"a"),), 0, (), 2)
    paxos.step(2, page)
    paxos.step(2, page)
    paxos.step(2, page._replace(from_slot=5, next_slot=0))
    paxos.step(3, page._replace(ballot=Ballot(0, 1), next_slot=0))
    paxos.step(9, page._replace(next_slot=0))
    assert paxos.role is Role.CANDIDATE


def test_acceptor_sends_promise_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "PAGE_ENTRIES", 2)
    old = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), b"%d" % s) for s in range(1, 4)))
    paxos = core(durable=old)
    paxos.step(2, Prepare(Ballot(2, 2), 1, False))
    first = only(drain(paxos), Promise)[0]
    assert [e.slot for e in first.entries] == [1, 2]
    assert first.next_slot == 3
    paxos.step(2, Prepare(Ballot(2, 2), 3, False))
    second = only(drain(paxos), Promise)[0]
    assert [e.slot for e in second.entries] == [3]
    assert second.next_slot == 0


def test_promise_page_is_size_limited_but_never_empty() -> None:
    """A single value above the limit gets a page of its own."""
    big = bytes(values.PAGE_BYTES + 1)
    old = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), big) for s in (1, 2)))
    paxos = core(durable=old)
    paxos.step(2, Prepare(Ballot(2, 2), 1, False))
    promise = only(drain(paxos), Promise)[0]
    assert len(promise.entries) == 1
    assert promise.next_slot == 2


def test_promise_omits_entries_up_to_chosen_floor() -> None:
    """The acceptor reports only its floor for those slots, which it may have truncated."""
    old = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), b"%d" % s) for s in (1, 2, 3)), chosen=2)
    paxos = core(durable=old)
    paxos.step(2, Prepare(Ballot(2, 2), 1, False))
    promise = only(drain(paxos), Promise)[0]
    assert [e.slot for e in promise.entries] == [3]
    assert promise.chosen == 2


def test_lagging_candidate_fetches_before_prepare() -> None:
    paxos = core()
    paxos.tick(260)
    ballot = only(paxos.take().send_now, PreVote)[0].ballot
    paxos.step(2, PreVoteGranted(ballot, 7))
    output = paxos.take()
    assert output.send_now == [(2, Fetch(1))]
    assert not output.persist, "it does not promise before it has caught up"


def test_candidate_behind_promised_floor_fetches_before_leading() -> None:
    """The promise omits the chosen values, so a leader that lacked them would fill their slots with no-ops."""
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (), 3, (), 0))
    assert paxos.role is Role.CANDIDATE
    assert only(drain(paxos), Fetch) == [Fetch(1)]


def test_promise_floor_is_taken_from_last_page() -> None:
    """The floor may rise between pages. The slots that it passes are in no page, and would be filled with no-ops."""
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (entry(1, (1, 2), b"a"),), 0, (), 2))
    drain(paxos)
    paxos.step(2, Promise(prepare.ballot, 2, (entry(4, (1, 2), b"d"),), 3, (), 0))
    assert paxos.role is Role.CANDIDATE
    assert only(drain(paxos), Fetch) == [Fetch(1)]


def test_lost_pre_vote_and_prepare_are_resent() -> None:
    """A lost Prepare or PreVote must not cost an election timeout."""
    bench = Bench(3)
    bench[1]._election.deadline_ms = 0
    bench.tick(1, 1)
    bench.pump(lambda source, target, message: not isinstance(message, PreVoteGranted))
    assert bench[1].role is Role.CANDIDATE
    bench.tick(120, 1)
    bench.pump(lambda source, target, message: not isinstance(message, Promise))
    assert bench[1]._candidacy is not None
    assert bench[1]._candidacy.preparing
    bench.tick(120, 1)
    bench.pump()
    assert bench[1].ready


def test_chosen_value_survives_leader_failure() -> None:
    bench = Bench(5)
    bench.elect(1)
    bench.propose(1, b"kept")
    bench.cut = {(1, 4), (1, 5)}
    bench.pump()
    assert bench.nodes[1].values == [b"kept"]
    bench.down = {1, 2}
    bench.now_ms += 600
    bench.elect(5)
    assert bench.nodes[5].values == [b"kept"]


def test_promise_from_non_member_does_not_count() -> None:
    paxos, prepare = candidate(Durable())
    paxos.step(9, Promise(prepare.ballot, 1, (), 0, (), 0))
    assert paxos.role is Role.CANDIDATE


def test_learner_answers_prepare_and_accept() -> None:
    """It may have missed the entry that made it a voter."""
    paxos = core(9, (1, 2, 3))
    assert paxos.role is Role.LEARNER
    paxos.step(1, Prepare(Ballot(4, 1), 1, False))
    assert only(drain(paxos), Promise)
    paxos.step(1, accept((4, 1), 1, b"x"))
    assert drain(paxos)
    assert paxos.promised == Ballot(4, 1)


def test_phase_1_restarts_when_catch_up_crosses_configuration() -> None:
    """The new configuration has other voters."""
    from replicas.paxos.messages import Chosen
    from replicas.paxos.values import encode_configuration

    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (), 1, (), 0))
    value = encode_configuration(configuration((1, 4, 5), epoch=2))
    paxos.step(2, Chosen(1, bytes([EntryKind.CONFIGURATION]), (value,), 1, Ballot(0, 2)))
    drain(paxos)
    assert paxos.configuration.ids == (1, 4, 5)
    assert paxos.role is not Role.LEADER, "the promise of 2 does not count in the new epoch"


def test_repeated_promise_also_waits_for_sync() -> None:
    """The second Prepare writes nothing, but the promise that it reports is not durable yet."""
    paxos = core()
    paxos.step(2, Prepare(Ballot(5, 2), 1, transfer=False))
    batch = paxos.take().batch
    assert batch
    for durable in (False, True):
        if durable:
            paxos.synced(batch)
        paxos.step(2, Prepare(Ballot(5, 2), 1, transfer=False))
        output = paxos.take()
        assert not output.persist
        assert bool(only(output.send_now, Promise)) == durable
        assert bool(only(output.send_after_sync, Promise)) != durable


def test_prepare_retry_requests_next_promise_page() -> None:
    """Asking for the first page again would only bring a duplicate."""
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (entry(1, (1, 2), b"a"),), 0, (), 2))
    drain(paxos)
    paxos.tick(360)
    again = {target: message for target, message in drain(paxos) if isinstance(message, Prepare)}
    assert again == {2: Prepare(prepare.ballot, 2, False), 3: Prepare(prepare.ballot, 1, False)}
    paxos.step(2, Promise(prepare.ballot, 2, (), 0, (), 0))
    assert paxos.role is Role.LEADER


def test_doubtful_slot_below_candidates_floor_is_ignored() -> None:
    """The slot is chosen already. If it counted, it could block every election."""
    paxos, prepare = candidate(Durable(promised=Ballot(1, 2), entries=(entry(1, (1, 2), b"a"),), chosen=1))
    paxos.step(3, Promise(prepare.ballot, 2, (), 0, (1,), 0))
    assert paxos.role is Role.LEADER


def test_two_kinds_of_entry_under_one_ballot_stop_the_candidate() -> None:
    own = entry(1, (1, 2), b"")
    paxos, prepare = candidate(Durable(promised=Ballot(1, 2), entries=(own,)))
    with pytest.raises(HistoriesDiffer, match="two kinds"):
        paxos.step(2, Promise(prepare.ballot, 1, (own._replace(kind=EntryKind.NOOP),), 0, (), 0))


def test_pre_vote_for_an_earlier_ballot_does_not_count() -> None:
    paxos = core()
    paxos.tick(260)
    earlier = only(drain(paxos), PreVote)[0].ballot
    paxos.step(3, Refuse(Ballot(6, 3), 0))
    paxos.step(2, PreVoteGranted(earlier, 0))
    assert not only(drain(paxos), Prepare)


def test_promise_of_another_ballot_does_not_count() -> None:
    paxos, prepare = candidate(Durable(promised=Ballot(4, 1)))
    paxos.step(2, Promise(Ballot(4, 1), prepare.from_slot, (), 0, (), 0))
    assert paxos.role is Role.CANDIDATE


def test_later_page_of_a_promise_does_not_count_without_the_earlier_one() -> None:
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 2, (), 0, (), 0))
    assert paxos.role is Role.CANDIDATE


def test_last_page_of_a_promise_asks_for_no_further_one() -> None:
    paxos, prepare = candidate(Durable(), (1, 2, 3, 4, 5))
    paxos.step(2, Promise(prepare.ballot, 1, (), 0, (), 0))
    assert drain(paxos) == []


def test_new_leader_delivers_a_fetched_entry_only_once_a_quorum_has_accepted_it() -> None:
    paxos, prepare = candidate(Durable())
    paxos.step(3, Chosen(1, bytes([EntryKind.COMMAND]), (b"a",), 1, prepare.ballot))
    paxos.step(2, Promise(prepare.ballot, 1, (), 0, (), 0))
    drain(paxos)
    assert (paxos.role, paxos.chosen) == (Role.LEADER, 0)


def test_leader_asks_for_no_further_page_of_a_late_promise() -> None:
    paxos, prepare = candidate(Durable())
    paxos.step(2, Promise(prepare.ballot, 1, (), 0, (), 0))
    paxos.step(3, Promise(prepare.ballot, 1, (entry(1, (0, 3), b"a"),), 0, (), 2))
    assert (paxos.role, only(drain(paxos), Prepare)) == (Role.LEADER, [])
