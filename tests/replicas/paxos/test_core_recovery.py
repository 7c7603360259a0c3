# SPDX-License-Identifier: Apache-2.0
"""Recovery: snapshots, log truncation, and doubtful slots (those that the disk may have lost)."""

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Accepted, Chosen, Fetch, Prepare, Promise, Truncated
from replicas.paxos.values import NO_BALLOT, PAGE_ENTRIES, Ballot, Durable, Entry, EntryKind
from tests.replicas.paxos.harness import COMMAND, Bench, accept, configuration, core, drain, entry, only
from tests.replicas.paxos.test_candidate import candidate


def test_snapshot_install_keeps_promise_and_later_entries() -> None:
    """An entry above the snapshot's slot may have been chosen with this acceptor's vote."""
    entries = tuple(entry(slot, (3, 2), b"%d" % slot) for slot in range(1, 6))
    paxos = core(durable=Durable(promised=Ballot(3, 2), entries=entries))
    paxos.installed(3, configuration((1, 2, 3), epoch=4), 77, Ballot(2, 3))
    assert paxos.promised == Ballot(3, 2)
    assert paxos.chosen == 3
    assert paxos.chain == 77
    assert paxos.configuration.epoch == 4
    assert [e.slot for e in paxos._log.span(4, 5)] == [4, 5]
    paxos.step(3, Prepare(Ballot(9, 3), 1, False))
    promise = only(drain(paxos), Promise)[0]
    assert [e.slot for e in promise.entries] == [4, 5]
    assert promise.chosen == 3


def test_snapshot_install_beyond_log_empties_it() -> None:
    paxos = core(durable=Durable(entries=(entry(1, (1, 2), b"a"),)))
    paxos.installed(9, configuration((1, 2, 3)), 5, Ballot(1, 2))
    assert (paxos._log.first, paxos.chosen) == (10, 9)
    paxos.step(2, accept((1, 2), 10, b"j", base=10, commit=9, chain=5))
    assert only(drain(paxos), Accepted)[-1].upto == 10


def test_snapshot_install_raises_promise_to_snapshot_ballot() -> None:
    """The snapshot's slots count as accepted from now on, which must not be reported to a leader with a lower ballot.
    Here leader 1 alone has written another value to slot 3 under ballot (1, 1).
    """
    paxos = core(3, durable=Durable(promised=Ballot(1, 1)))
    paxos.installed(3, configuration((1, 2, 3)), 7, Ballot(2, 2))
    assert paxos.promised == Ballot(2, 2)
    paxos.step(1, accept((1, 1), 3, b"w", base=3, beat=1))
    assert not only(drain(paxos), Accepted)


def test_older_snapshot_is_ignored() -> None:
    bench = Bench(3)
    paxos = bench.elect(1)
    bench.propose(1, b"a")
    bench.pump()
    chosen = paxos.chosen
    paxos.installed(1, configuration((1, 2, 3)), 5, Ballot(9, 9))
    assert paxos.chosen == chosen
    assert paxos.ready


def test_entries_covered_by_snapshot_are_not_delivered() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a", b"b", b"c"))
    drain(paxos)
    chain = 0
    from replicas.paxos.log import link

    for slot, value in enumerate((b"a", b"b", b"c"), 1):
        chain = link(chain, entry(slot, (1, 2), value))
    paxos.step(2, accept((1, 2), 4, commit=3, chain=chain))
    paxos.installed(2, configuration((1, 2, 3)), 0, Ballot(1, 2))
    assert [e.slot for e in paxos.take().chosen] == [3]


def test_leader_steps_down_on_newer_snapshot() -> None:
    """It requested the snapshot as a candidate and was elected meanwhile, but more was chosen than it knows."""
    bench = Bench(3)
    paxos = bench.elect(1)
    paxos.installed(100, configuration((1, 2, 3)), 5, Ballot(1, 2))
    assert paxos.role is Role.FOLLOWER
    assert paxos.chosen == 100


def test_candidate_becomes_follower_on_snapshot_install() -> None:
    """The snapshot may have another configuration."""
    paxos, _ = candidate(Durable())
    paxos.installed(5, configuration((1, 2, 3), epoch=2), 5, Ballot(0, 2))
    assert paxos.role is Role.FOLLOWER


def test_compact_verifies_chain_and_keeps_later_entries() -> None:
    """A snapshot made from other entries than this log must not replace them."""
    entries = tuple(entry(slot, (3, 2), b"%d" % slot) for slot in range(1, 6))
    paxos = core(durable=Durable(promised=Ballot(3, 2), entries=entries, chosen=4))
    with pytest.raises(AssertionError):
        paxos.compact(3, paxos._log.chain_at(2))
    with pytest.raises(AssertionError):
        paxos.compact(5, 0)
    third = paxos._log.chain_at(3)
    paxos.compact(3, third)
    paxos.compact(2, 12345)  # already truncated
    assert paxos._log.first == 4
    assert paxos._log.chain_at(3) == third
    assert paxos.chosen == 4


def test_doubtful_slot_does_not_count_towards_quorum() -> None:
    """Slot 1 was chosen by replicas 2 and 3, and 3 has lost it. Replicas 1 and 3 alone must not propose
    a value there.
    """
    paxos, prepare = candidate(Durable())
    paxos.step(3, Promise(prepare.ballot, 1, (), 0, (1,), 0))
    assert paxos.role is Role.CANDIDATE
    paxos.step(2, Promise(prepare.ballot, 1, (entry(1, (1, 2), b"chosen"),), 0, (), 0))
    assert paxos.role is Role.LEADER
    assert paxos._log.get(1).value == b"chosen"


def test_promise_lists_doubtful_slots() -> None:
    """It does not deliver them either, although it once knew that they were chosen."""
    kept = (entry(1, (1, 2), b"a"), Entry(2, NO_BALLOT, int(EntryKind.NOOP), b""))
    paxos = core(durable=Durable(promised=Ballot(1, 2), entries=kept, chosen=2, doubtful=frozenset({2, 3})))
    assert [e.slot for e in paxos.take().chosen] == [1]
    paxos.step(3, Prepare(Ballot(4, 3), 1, False))
    assert only(drain(paxos), Promise)[0].unknown == (2, 3)


@pytest.mark.parametrize("readable", [0, 3, PAGE_ENTRIES + 3])
@pytest.mark.parametrize("doubted", [PAGE_ENTRIES, PAGE_ENTRIES + 1, 2 * PAGE_ENTRIES + 5])
@pytest.mark.parametrize("has_last_entry", [False, True])
def test_promise_lists_many_doubtful_slots_in_pages(readable: int, doubted: int, has_last_entry: bool) -> None:
    doubtful = range(readable + 1, readable + 1 + doubted)
    kept = [entry(slot, (1, 2), b"a") for slot in range(1, doubtful.start)]
    if has_last_entry:
        kept += [Entry(slot, NO_BALLOT, int(EntryKind.NOOP), b"") for slot in doubtful]
        kept.append(entry(doubtful.stop, (1, 2), b"last"))
    paxos = core(durable=Durable(promised=Ballot(1, 2), entries=tuple(kept), doubtful=frozenset(doubtful)))
    pages = []
    from_slot = 1
    while from_slot:
        paxos.step(3, Prepare(Ballot(4, 3), from_slot, False))
        pages += only(drain(paxos), Promise)
        from_slot = pages[-1].next_slot
    assert max(len(page.unknown) for page in pages) <= PAGE_ENTRIES
    assert {slot for page in pages for slot in page.unknown} == set(doubtful)
    assert [each for page in pages for each in page.entries] == kept


def test_candidate_does_not_count_itself_for_doubtful_slots() -> None:
    lost = Durable(promised=Ballot(1, 2), entries=(entry(1, (1, 2), b"older"),), doubtful=frozenset({1}))
    paxos, prepare = candidate(lost)
    paxos.step(2, Promise(prepare.ballot, 1, (), 0, (), 0))
    assert paxos.role is Role.CANDIDATE
    paxos.step(3, Promise(prepare.ballot, 1, (), 0, (), 0))
    assert paxos.role is Role.LEADER


def test_doubtful_slot_is_cleared_when_accepted_or_learned() -> None:
    lost = Durable(promised=Ballot(1, 2), doubtful=frozenset({1, 2, 3}))
    paxos = core(durable=lost)
    paxos.step(2, accept((1, 2), 1, b"a"))
    drain(paxos)
    paxos.step(3, Chosen(1, bytes([COMMAND] * 2), (b"a", b"b"), 2, Ballot(1, 2)))
    drain(paxos)
    paxos.step(2, Prepare(Ballot(4, 2), 1, False))
    assert only(drain(paxos), Promise)[0].unknown == (3,)


def test_doubtful_slot_is_not_acknowledged_after_restart() -> None:
    """The log holds an older record for that slot, which may not be the last one that was written."""
    stale = (entry(1, (2, 2), b"a"), entry(2, (2, 2), b"b"))
    paxos = core(durable=Durable(promised=Ballot(2, 2), entries=stale, doubtful=frozenset({2})))
    paxos.step(2, accept((2, 2), 3, beat=1))
    assert only(drain(paxos), Accepted)[-1].upto == 1


def test_former_leader_acknowledges_floor_only_after_sync() -> None:
    """A leader's floor may be ahead of its disk. As a follower it may count those slots only once they are written."""
    bench = Bench(3)
    bench.elect(1)
    bench.nodes[1].holds_disk = True
    bench.propose(1, b"a", b"b")
    bench.pump()
    assert bench.nodes[1].values == [b"a", b"b"]
    floor = bench[1].chosen
    bench[1].step(2, Prepare(Ballot(9, 2), 1, True))
    bench[1].step(2, Accept(Ballot(9, 2), floor + 1, floor + 1, b"", (), 0, 0, 1))
    bench.flight.clear()
    bench.take(1)
    assert not [m for m in only(bench.flight, Accepted) if m.ballot == Ballot(9, 2) and m.upto >= floor]
    bench.sync(1)
    bench.take(1)
    assert max(m.upto for m in only(bench.flight, Accepted) if m.ballot == Ballot(9, 2)) == floor


def test_non_contiguous_chosen_page_is_ignored() -> None:
    """The page was requested before a restart, is already known, or leaves a gap."""
    paxos = core()
    page = Chosen(3, bytes([COMMAND]), (b"c",), 3, Ballot(1, 2))
    paxos.step(2, page)
    assert paxos._log.last == 0
    paxos.step(2, Chosen(1, bytes([COMMAND] * 2), (b"a", b"b"), 5, Ballot(1, 2)))
    paxos.step(2, Chosen(1, bytes([COMMAND] * 2), (b"a", b"b"), 5, Ballot(1, 2)))
    paxos.step(2, Chosen(2, bytes([COMMAND] * 2), (b"b", b"c"), 5, Ballot(1, 2)))
    assert paxos._log.last == 3
    assert drain(paxos) == []
    assert paxos.chosen == 3


def test_chosen_page_with_higher_ballot_ends_candidacy() -> None:
    """Learning the page raises the promise above the candidate's own ballot."""
    paxos, prepare = candidate(Durable())
    assert prepare.ballot == Ballot(1, 1)
    paxos.step(2, Promise(prepare.ballot, 1, (), 1, (), 0))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"a",), 1, Ballot(5, 2)))
    drain(paxos)
    assert paxos.role is Role.FOLLOWER
    assert paxos.chosen == 1


def test_satisfied_fetch_is_not_retried() -> None:
    """The entries may have arrived another way meanwhile."""
    bench = Bench(3)
    bench.elect(1)
    bench.run(200)
    bench[2]._catch_up.want(3, 1, bench.now_ms)
    bench.tick(300)
    assert not only(drain(bench[2]), Fetch)
    assert bench[2]._catch_up.source is None


def test_leader_resends_slots_that_became_doubtful() -> None:
    """The follower had acknowledged the slot before its disk lost it."""
    bench = Bench(3)
    bench.elect(1)
    bench.propose(1, b"a", b"b")
    bench.pump()
    node = bench.nodes[2]
    kept = node.disk.recover()
    lost = Durable(promised=kept.promised, entries=kept.entries[:2], doubtful=frozenset({3}))
    node.chosen.clear()
    node.paxos = node._boot(lost, bench.now_ms)
    bench.run(400)
    assert node.values == [b"a", b"b"]


def test_long_catch_up_is_fetched_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each page immediately triggers the request for the next."""
    from replicas.paxos import log

    monkeypatch.setattr(log, "PAGE_ENTRIES", 4)
    bench = Bench(3)
    bench.elect(1)
    bench.isolate(3)
    bench.propose(1, *[b"%d" % number for number in range(30)])
    bench.run(600)
    bench.down = {2}
    bench.isolate(1)
    bench.down, bench.cut = {1}, set()
    bench.run(3000)
    assert bench.leader() in {2, 3}
    assert bench.nodes[3].values == bench.nodes[2].values == [b"%d" % number for number in range(30)]


def test_snapshot_install_leaves_only_later_slots_doubtful() -> None:
    entries = tuple(entry(slot, (3, 2), b"%d" % slot) for slot in range(1, 5))
    paxos = core(durable=Durable(promised=Ballot(3, 2), entries=entries, doubtful=frozenset({2, 4})))
    paxos.installed(2, configuration((1, 2, 3)), 77, Ballot(3, 2))
    paxos.step(3, Prepare(Ballot(9, 3), 1, False))
    assert only(drain(paxos), Promise)[0].unknown == (4,)


@pytest.mark.parametrize("copied", [0, 1])
def test_late_copy_of_a_fetched_page_asks_for_nothing(copied: int) -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 4, base=4))
    pages = [Chosen(slot, bytes([COMMAND]), (b"a",), 3, Ballot(1, 2)) for slot in (1, 2)]
    for page in pages:
        paxos.step(2, page)
    drain(paxos)
    paxos.step(2, pages[copied])
    assert not only(drain(paxos), Fetch)


def test_follower_that_needs_a_snapshot_does_not_repeat_its_fetch() -> None:
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9))
    paxos.step(2, Truncated(5))
    drain(paxos)
    paxos.tick(300)
    assert not only(drain(paxos), Fetch)


def test_restarted_replica_has_the_members_of_its_snapshot() -> None:
    stored = configuration((1, 4, 5), epoch=3)
    assert core(durable=Durable(snapshot_slot=7, chosen=7, configuration=stored)).configuration == stored


def test_follower_that_needs_earlier_slots_answers_heartbeats_and_needs_each_tick() -> None:
    """Its leader would step down without the answers, and a shell would not repeat a lost fetch."""
    paxos = core()
    paxos.step(2, accept((1, 2), 9, base=9))
    drain(paxos)
    paxos.tick(1)
    assert (paxos.due, paxos.idle_until_ms) == (False, 0)
    paxos.step(2, accept((1, 2), 9, base=9, beat=1))
    assert paxos.due
    assert only(drain(paxos), Accepted) == [Accepted(Ballot(1, 2), 0, 0, 1)]


def test_slot_of_the_snapshot_is_not_doubtful_after_restart() -> None:
    """Nothing would ever write that slot again."""
    kept = (entry(3, (1, 2), b"a"),)
    paxos = core(durable=Durable(snapshot_slot=2, entries=kept, chosen=3, doubtful=frozenset({2})))
    paxos.step(3, Prepare(Ballot(4, 3), 1, False))
    assert (paxos.chosen, only(drain(paxos), Promise)[0].unknown) == (3, ())


def test_restarted_follower_fetches_from_its_floor() -> None:
    paxos = core(durable=Durable(entries=(entry(1, (1, 2), b"a"),), chosen=1))
    assert paxos.known_chosen == 1
    paxos.step(2, accept((2, 2), 9, base=9))
    assert only(drain(paxos), Fetch) == [Fetch(2)]
