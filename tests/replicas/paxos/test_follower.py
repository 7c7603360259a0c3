# SPDX-License-Identifier: Apache-2.0
"""Phase 2 on a follower: which entries it accepts, and when it acknowledges them."""

from replicas.paxos import log
from replicas.paxos.messages import Accept, Accepted, Chosen, Fetch, Refuse
from replicas.paxos.values import Ballot, Durable
from tests.replicas.paxos.harness import COMMAND, Bench, accept, core, drain, entry, only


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
    drain(paxos)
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
    answers = only(drain(paxos), Accepted)
    assert max(answer.upto for answer in answers) == 1


def test_old_or_short_accept_does_not_truncate_log() -> None:
    """The accepted entries may be chosen, whatever a delayed message says."""
    paxos = core()
    paxos.step(2, accept((1, 2), 1, b"a", b"b", b"c"))
    drain(paxos)
    paxos.step(2, accept((1, 2), 1, b"a"))
    assert paxos._log.last == 3
    paxos.step(3, accept((2, 3), 1, b"x"))
    drain(paxos)
    assert [e.value for e in paxos._log.span(1, 3)] == [b"x", b"b", b"c"]


def test_chosen_slots_count_as_accepted_at_later_ballots() -> None:
    """The leader therefore does not send them again."""
    known = Durable(promised=Ballot(1, 3), entries=tuple(entry(s, (1, 3), b"%d" % s) for s in (1, 2, 3)), chosen=3)
    paxos = core(durable=known)
    paxos.step(2, accept((2, 2), 2, base=2, beat=1))
    assert max(answer.upto for answer in only(drain(paxos), Accepted)) == 3


def test_chosen_slots_do_not_count_at_earlier_ballots() -> None:
    """Leader 1 alone wrote `w` to slot 1 under (1, 1). Others chose `v` under (2, 2), which replica 3 learns from a
    page while it has promised only (1, 1). If it then acknowledged slot 1 to leader 1, the two would choose `w`.
    """
    paxos = core(3, durable=Durable(promised=Ballot(1, 1)))
    paxos.step(2, Chosen(1, bytes([COMMAND]), (b"v",), 1, Ballot(2, 2)))
    drain(paxos)
    assert paxos.promised == Ballot(2, 2)
    paxos.step(1, accept((1, 1), 1, b"w", beat=1))
    sent = drain(paxos)
    assert not only(sent, Accepted)
    assert only(sent, Refuse)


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


def test_acknowledgement_is_due_when_a_follower_joins_without_writing() -> None:
    paxos = core(durable=Durable(promised=Ballot(1, 2)))
    paxos.step(2, accept((1, 2), 1))
    assert paxos.due
    assert only(drain(paxos), Accepted) == [Accepted(Ballot(1, 2), 0, 0, 0)]


def test_heartbeat_reply_replaces_the_acknowledgement_if_nothing_waits_for_the_disk() -> None:
    paxos = core(durable=Durable(promised=Ballot(1, 2)))
    paxos.step(2, accept((1, 2), 1, beat=1))
    assert drain(paxos) == [(2, Accepted(Ballot(1, 2), 0, 0, 1))]
