# SPDX-License-Identifier: Apache-2.0
"""Reconfiguration: the configuration entry, limits on proposals around it, and learners."""

import pytest

from replicas.paxos.consensus import Role
from replicas.paxos.messages import Accept, Accepted, Promise
from replicas.paxos.values import Ballot, Durable, Entry, EntryKind, encode_configuration
from tests.replicas.paxos.harness import Bench, accept, configuration, core, drain, entry

CONFIGURATION = int(EntryKind.CONFIGURATION)


def change(bench: Bench, leader: int, ids: tuple[int, ...]) -> int | None:
    """Proposes a configuration with these members."""
    return bench[leader].reconfigure(configuration(ids, bench[leader].configuration.epoch + 1))


def test_no_proposals_beyond_unchosen_configuration() -> None:
    """Until the entry is chosen, the quorum for later slots is unknown."""
    bench = Bench(3, learners=2)
    paxos = bench.elect(1)
    slot = change(bench, 1, (1, 2, 3, 4, 5))
    assert slot is not None
    assert paxos.propose(b"x") is None
    assert change(bench, 1, (1, 2)) is None, "one change in flight"
    with pytest.raises(AssertionError):
        paxos._leadership.propose(1, b"x")
    bench.pump()
    assert bench.leader() == 1
    assert paxos.propose(b"x") is not None


def test_new_configuration_starts_with_fresh_phase_1() -> None:
    """The new members have promised nothing yet. A leader that kept its ballot could overwrite values that a lower
    ballot has chosen among them.
    """
    bench = Bench(3, learners=2)
    paxos = bench.elect(1)
    before = paxos.ballot
    change(bench, 1, (1, 4, 5))
    promises: list[int] = []
    bench.pump(lambda s, t, m: promises.append(s) is None if isinstance(m, Promise) else True)
    assert paxos.ready
    assert paxos.ballot > before
    assert {4, 5} & set(promises)
    bench.propose(1, b"new")
    bench.run(1000)
    assert bench.nodes[4].values == [b"new"]
    assert bench[4].configuration.epoch == 2


def test_new_epoch_requires_quorum_of_new_configuration() -> None:
    """Replicas 1 to 3 were the whole group, and are now only three of six."""
    bench = Bench(3, learners=3)
    bench.elect(1)
    change(bench, 1, (1, 2, 3, 4, 5, 6))
    bench.down = {4, 5, 6}
    bench.pump()
    assert bench[1].configuration.epoch == 2
    assert not bench[1].ready
    bench.run(3000)
    assert not any(bench[i].ready for i in (1, 2, 3)), "3 of 6 is no majority"
    bench.down = {5, 6}
    bench.run(3000)
    assert bench.leader() in {1, 2, 3, 4}


def test_quorum_is_majority_for_even_group_sizes() -> None:
    assert [configuration(range(size)).quorum for size in (1, 2, 3, 4, 5, 6, 7)] == [1, 2, 2, 3, 3, 4, 4]
    bench = Bench(2)
    bench.elect(1)
    bench.down = {2}
    bench.propose(1, b"a")
    bench.pump()
    assert bench.nodes[1].values == []


def test_configuration_for_wrong_epoch_is_noop() -> None:
    paxos = core()
    late = encode_configuration(configuration((7, 8, 9), epoch=5))
    paxos.step(2, Accept(Ballot(1, 2), 1, 1, bytes([CONFIGURATION]), (late,), 0, 0, 0))
    drain(paxos)
    paxos.step(2, accept((1, 2), 2, commit=1, chain=_chain(late)))
    drain(paxos)
    assert paxos.chosen == 1
    assert paxos.configuration.ids == (1, 2, 3)


def _chain(value: bytes) -> int:
    from replicas.paxos.log import link

    return link(0, Entry(1, Ballot(1, 2), CONFIGURATION, value))


def test_new_leader_stops_reproposing_at_configuration_entry() -> None:
    """Later slots belong to the next epoch, and need a new phase 1."""
    found = encode_configuration(configuration((1, 2, 3, 4, 5), epoch=2))
    tail = (
        entry(1, (1, 2), b"a"),
        Entry(2, Ballot(1, 2), CONFIGURATION, found),
        entry(3, (1, 1), b"older leader's"),
    )
    bench = Bench(3, learners=2, durable={1: Durable(promised=Ballot(1, 2), entries=tail, chosen=1)})
    bench[1]._election.deadline_ms = 0
    bench.tick(1, 1)
    bench.pump(lambda s, t, m: not (isinstance(m, Accept) and m.values))
    assert bench[1].role is Role.LEADER
    assert bench[1].chosen == 1
    assert not bench[1].ready, "its LEADS is not even proposed"
    assert not bench[1].confirm("a read")
    assert bench[1].propose(b"x") is None
    assert bench[1]._leadership.configuration_slot == 2
    assert bench[1]._leadership.last == 2
    assert bench[1]._log.get(3).ballot == Ballot(1, 1), "not proposed again by the old quorum's leader"
    bench.run(1000)
    assert bench.leader() == 1
    assert bench[1].configuration.epoch == 2


def test_new_leader_continues_past_configuration_of_wrong_epoch() -> None:
    """The entry is a no-op, so a leader that waited for its epoch would wait forever."""
    late = Entry(2, Ballot(1, 2), CONFIGURATION, encode_configuration(configuration((7, 8, 9), epoch=1)))
    tail = (entry(1, (1, 2), b"a"), late, entry(3, (1, 2), b"behind"))
    bench = Bench(3, durable={1: Durable(promised=Ballot(1, 2), entries=tail, chosen=1)})
    bench.elect(1)
    assert bench.nodes[1].values == [b"a", b"behind"]
    assert bench[1].configuration.ids == (1, 2, 3)


def test_removed_leader_becomes_learner() -> None:
    """The remaining members elect another leader."""
    bench = Bench(3)
    bench.elect(1)
    change(bench, 1, (2, 3))
    bench.run(3000)
    assert bench[1].role is Role.LEARNER
    assert bench.leader() in {2, 3}
    bench.propose(bench.leader(), b"after")
    bench.run(1000)
    assert bench.nodes[1].values == [b"after"], "it still learns"


def test_all_members_can_be_replaced_at_once() -> None:
    """The new members fetch the configuration entry as learners."""
    bench = Bench(1, learners=2)
    bench.run(100)
    change(bench, 1, (2, 3))
    bench.run(3000)
    assert bench.leader() in {2, 3}
    assert bench[1].role is Role.LEARNER


def test_removed_replica_becomes_learner_without_deposing_leader() -> None:
    """It asks for votes because it has not seen its removal, and the refusal makes it catch up."""
    bench = Bench(3)
    bench.elect(1)
    bench.isolate(3)
    change(bench, 1, (1, 2))
    bench.run(2000)
    bench.heal()
    ballot = bench[bench.leader()].ballot
    bench.run(3000)
    assert bench[3].role is Role.LEARNER
    assert bench[bench.leader()].ballot == ballot


def test_learner_never_becomes_candidate() -> None:
    """It fetches pages from each member in rotation."""
    bench = Bench(3, learners=1)
    bench.elect(1)
    bench.propose(1, *[b"%d" % number for number in range(50)])
    bench.run(500)
    assert bench.nodes[4].values == bench.nodes[1].values
    bench.down = {1, 2, 3}
    bench.run(5000)
    assert bench[4].role is Role.LEARNER
    assert bench[4].promised <= bench[1].promised


def test_learner_without_members_sends_nothing() -> None:
    paxos = core(9, ())
    paxos.tick(200)
    assert drain(paxos) == []


def test_chosen_configuration_applies_after_restart() -> None:
    value = encode_configuration(configuration((1, 2), epoch=2))
    durable = Durable(promised=Ballot(1, 2), entries=(Entry(1, Ballot(1, 2), CONFIGURATION, value),), chosen=1)
    assert core(3, durable=durable).role is Role.LEARNER


def test_only_a_ready_leader_changes_the_members() -> None:
    """Before its LEADS entry is chosen, a change of an earlier leader may still be chosen."""
    bench = Bench(3)
    bench[1]._election.deadline_ms = 0
    bench.tick(1, 1)
    bench.pump(lambda source, target, message: not isinstance(message, Accepted))
    assert bench[1].role is Role.LEADER
    assert [(change(bench, replica, (1, 2)), bench[replica].changing) for replica in (1, 2)] == [(None, False)] * 2
