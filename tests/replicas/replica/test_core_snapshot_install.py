# SPDX-License-Identifier: Apache-2.0
"""Installing a snapshot or starting a new leadership: effects on clients, forwarded commands and membership."""

import pytest

from dthreading.wire import messages as wire
from replicas.machine.core import Machine
from replicas.paxos.consensus import Timing
from replicas.paxos.core import Paxos
from replicas.paxos.log import link
from replicas.paxos.messages import Accept, Chosen, Refuse
from replicas.paxos.values import Ballot, Configuration, Durable, Entry, EntryKind, Member
from replicas.replica.clients.forwarding import RETRY_MS
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import LATER, REMOVED, Admission
from replicas.replica.members.member_requests import PARTNER_MS, SILENT_MS
from replicas.replica.peer_messages import ConfirmKeepalive, Forward, SnapshotPart
from tests.replicas.machine.harness import settings_of
from tests.replicas.replica.harness import TTL_MS, Group


def follower_of(group: Group) -> tuple[int, int]:
    """The leader and another replica."""
    leader = group.leader()
    return leader, next(number for number in group.replicas if number != leader)


def install_snapshot(group: Group, to: int, state: tuple[int, bytes, int]) -> None:
    """Installs a snapshot of this state at that replica."""
    replica = group.replicas[to]
    slot, dump, chain = state
    machine = Machine.restore([dump])
    assert machine.applied == slot
    replica.snapshot_installed(slot, replica.paxos.configuration, chain, replica.paxos.promised, machine)
    group.take(to)


def state_of(group: Group, number: int) -> tuple[int, bytes, int]:
    replica = group.replicas[number]
    return replica.machine.applied, replica.machine.dump(), replica.paxos._log.chain_at(replica.machine.applied)


def test_install_delivers_skipped_replies_and_session_ends() -> None:
    """The replica never applies the skipped entries, so nothing else would tell its clients."""
    group = Group()
    leader, behind = follower_of(group)
    holder, waiter, silent = group.open(leader, 5), group.open(behind, 6), group.open(behind, 7)
    group.attach(leader, 5, holder)
    group.attach(behind, 6, waiter)
    group.send(leader, 5, wire.Call(holder, 0, 1, 1, "acquire", (True, 1), False))
    group.send(behind, 6, wire.Call(waiter, 0, 1, 1, "acquire", (True, 1), False))
    group.pass_ms(200)
    assert not group.replies(6)
    group.isolate(behind)
    (held,) = group.replies(5)
    group.send(leader, 5, wire.Call(holder, 0, 2, 1, "release", (held.value,), False))
    other = next(number for number in group.replicas if number not in (leader, behind))
    # The waiter's keepalives keep it alive, while the other session is silent for a lease.
    for beat in range(1, 2 * TTL_MS // 1000):
        group.replicas[leader].on_peer_message(other, ConfirmKeepalive(waiter, beat))
        group.replicas[leader].on_peer_message(other, ConfirmKeepalive(holder, beat))
        group.pass_ms(1000)
    assert silent not in group.replicas[leader].machine.sessions
    assert waiter in group.replicas[leader].machine.sessions
    assert wire.Ended(silent) not in group.received[7]
    install_snapshot(group, behind, state_of(group, leader))
    assert [reply.status for reply in group.replies(6)] == [wire.Status.OK]
    assert wire.Ended(silent) in group.received[7]
    assert silent not in group.replicas[behind].clients.sessions


def test_postponed_entries_are_applied_after_install() -> None:
    """Consensus delivers each entry once, so postponed entries beyond the snapshot must be kept."""
    members = Configuration("test", 1, tuple(Member(i, f"r{i}", bytes([i])) for i in (1, 2, 3)), settings_of())
    ballot, noop, chain = Ballot(12, 2), int(EntryKind.NOOP), 0
    entries = tuple(Entry(slot, ballot, noop, b"") for slot in range(1, 5))
    for entry in entries:
        chain = link(chain, entry)
    durable = Durable(promised=ballot, entries=entries)
    paxos = Paxos(replica=1, configuration=members, durable=durable, timing=Timing(), rng=lambda: 0.5, now_ms=0)
    core = Replica(paxos=paxos, machine=Machine(members), namespace_term_ms=5_000, now_ms=0, life=0)
    core.on_peer_message(2, Accept(ballot, 1, 5, bytes([noop]), (b"",), 4, chain, 0))
    output = core.take()
    assert output.send_after_sync
    assert core.machine.applied == 0, "the acknowledgement comes first"
    state = Machine(members)
    for entry in entries[:2]:
        state.apply(entry)
    core.snapshot_installed(2, members, 0, ballot, state)
    assert core.applier.catch_up()
    assert core.machine.applied == 4


def test_stale_snapshot_is_ignored() -> None:
    group = Group()
    leader, other = follower_of(group)
    group.open(leader, 5)
    old = state_of(group, leader)
    group.open(leader, 6)
    group.pass_ms(200)
    replica = group.replicas[other]
    machine = replica.machine
    assert machine.applied > old[0]
    install_snapshot(group, other, old)
    assert replica.machine is machine


def test_every_install_updates_peer_links() -> None:
    """A restored roster restarts its count of changes, which may then equal the last count seen."""
    group = Group()
    leader, behind = follower_of(group)
    group.pass_ms(1500)
    group.isolate(behind)
    for number in (4, 5):
        group.ask(leader, "add", f"r{number}", b"%d" % number)
        install_snapshot(group, behind, state_of(group, leader))
        links = next(output.links for output in reversed(group.outputs[behind]) if output.links is not None)
        assert links.get(number) == f"r{number}"


def test_install_at_removal_entry_does_not_complete_change() -> None:
    """Only a later entry completes it, because the removed replica may have entries that the others lack."""
    group = Group()
    leader, behind = follower_of(group)
    out = next(number for number in group.replicas if number not in (leader, behind))
    group.pass_ms(1500)
    paxos = group.replicas[leader].paxos
    genesis = paxos.configuration
    group.until_done(leader, "remove", str(out))
    group.pass_ms(500)
    slot = next(entry.slot for entry in paxos._log.span(1, paxos.chosen) if entry.kind == EntryKind.CONFIGURATION)
    state = Machine(genesis)
    for entry in paxos._log.span(1, slot):
        state.apply(entry)
    core = Replica(
        paxos=Paxos(
            replica=behind, configuration=genesis, durable=Durable(), timing=Timing(), rng=lambda: 0.5, now_ms=0
        ),
        machine=Machine(genesis),
        namespace_term_ms=5_000,
        now_ms=0,
        life=0,
    )
    core.snapshot_installed(slot, paxos.configuration, paxos._log.chain_at(slot), paxos.promised, state)
    assert core.status()["snapshot"] == slot
    page = paxos._log.span(slot + 1, paxos.chosen)
    assert page
    for code in (LATER, REMOVED):
        refusal = core.known_peers.refusal_reason(out, b"%d" % out, core.machine)
        assert refusal is not None
        assert refusal.code == code
        kinds, values = bytes([entry.kind for entry in page]), tuple(entry.value for entry in page)
        core.on_peer_message(leader, Chosen(slot + 1, kinds, values, paxos.chosen, paxos.promised))
        core.synced(core.take().batch)


def test_close_at_end_on_follower_ends_session_on_disconnect() -> None:
    """The follower forwards a Close on the client's behalf."""
    group = Group()
    leader, other = follower_of(group)
    session = group.open(other, 5)
    group.send(other, 5, wire.CloseAtEnd(session))
    group.replicas[other].client_gone(5)
    group.deliver_all()
    assert session not in group.replicas[leader].machine.sessions


def test_new_leadership_rejects_forward_in_mid_stream() -> None:
    """It has forgotten the unproposed part of that stream, which the rest would overtake."""
    group = Group()
    leader, other = follower_of(group)
    session = group.open(other, 5)
    taken: list[Forward] = []
    streams = group.replicas[leader]._leader._streams
    takes = streams.try_accept

    def overheard(source: int, forward: Forward) -> bool:
        taken.append(forward)
        return takes(source, forward)

    streams.try_accept = overheard  # type: ignore[method-assign]
    group.attach(other, 5, session)
    (last,) = taken[-1:]
    group.held = {Forward}
    core = group.replicas[leader]
    before = core.paxos.ballot
    core.on_peer_message(other, Refuse(Ballot(before.round + 3, other), 0))
    group.pass_ms(100)
    assert core.paxos.ready
    assert core.paxos.ballot > before
    core.on_peer_message(other, Forward(last.stream, last.number + 1, (b"overtaken",)))
    assert b"overtaken" not in core._leader.queued


# --- members


@pytest.mark.parametrize("silent", [False, True])
def test_caught_up_but_silent_learner_is_not_promoted(silent: bool) -> None:
    """Promoting a dead learner would stop a group of one."""
    group = Group(1)
    leader = group.leader()
    group.join("r2")
    group.pass_ms(100)
    if silent:
        group.isolate(2)
    group.pass_ms(PARTNER_MS + SILENT_MS)
    assert group.members(leader) == ((1,) if silent else (1, 2))


def test_admission_lists_current_member_addresses() -> None:
    """All founding members may be gone."""
    group = Group(3)
    leader = group.leader()
    for _ in range(500):
        answer = group.ask(leader, "join", "r9", b"r9", "", 0)
        if answer["done"]:
            break
        group.pass_ms(20)
    admission = Admission.decode(answer["admission"])
    assert admission is not None
    assert dict(admission.seeds) == {1: "r1", 2: "r2", 3: "r3"}


def test_leader_answers_requests_from_the_snapshot_that_it_has_installed() -> None:
    group = Group()
    leader, behind = follower_of(group)
    group.isolate(behind)
    group.ask(leader, "add", "r4", b"4")
    install_snapshot(group, behind, state_of(group, leader))
    group.cut.clear()
    group.pass_ms(200)
    group.replicas[leader].paxos.hand_over(behind)
    group.pass_ms(100)
    assert group.leader() == behind
    assert [row["address"] for row in group.ask(behind, "list")["members"]] == ["r1", "r2", "r3", "r4"]


def test_install_ends_the_fetch() -> None:
    """Otherwise a learner would go on reporting the snapshot, and never be promoted."""
    group = Group()
    leader, behind = follower_of(group)
    group.isolate(behind)
    group.open(leader, 5)
    slot, dump, _ = state = state_of(group, leader)
    fetch = group.replicas[behind]._snapshot_fetch
    fetch.want(leader, group.now_ms)
    group.replicas[behind].on_peer_message(leader, SnapshotPart(slot, b"", 0, dump, last=True, total=len(dump)))
    assert fetch.received != (0, 0)
    install_snapshot(group, behind, state)
    assert fetch.received == (0, 0)


def test_leader_that_has_installed_a_snapshot_logs_a_session_before_it_renews_its_lease() -> None:
    """Otherwise its successor would take the session for silent, and end it too early."""
    group = Group()
    leader, behind = follower_of(group)
    session = group.open(behind, 5)
    group.isolate(behind)
    group.open(leader, 6)
    install_snapshot(group, behind, state_of(group, leader))
    group.cut.clear()
    group.pass_ms(200)
    group.replicas[leader].paxos.hand_over(behind)
    group.pass_ms(100)
    machine = group.replicas[behind].machine
    before = machine.applied
    group.send(behind, 5, wire.Keepalive(session, 1))
    assert (group.received[5][-1], machine.applied) == (wire.Alive(session, 1), before + 1)


def test_command_that_a_snapshot_covers_is_forwarded_again_although_others_progress() -> None:
    """It is never applied here, so its client's copies would be dropped as duplicates for ever."""
    group = Group()
    leader, behind = follower_of(group)
    session = group.open(behind, 5)
    group.cut.add((leader, behind))
    group.attach(behind, 5, session)
    install_snapshot(group, behind, state_of(group, leader))
    group.cut.clear()
    for handle in range(2, 7):
        group.send(behind, 5, wire.Detach(session, handle))
        group.pass_ms(RETRY_MS // 4, step_ms=50)
    assert not group.replicas[behind].clients.pending
