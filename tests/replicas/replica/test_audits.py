# SPDX-License-Identifier: Apache-2.0
"""Audits compare the replicas' states, identify a corrupt replica, and never blame a healthy one."""

from types import SimpleNamespace

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.versions import OLDEST_SERVED
from replicas.machine import log_commands
from replicas.machine.audit import FORM, HEAD, PART_BYTES
from replicas.migration.versions import CLASSES_SINCE
from replicas.objects.base import Replicated
from replicas.replica import audits as replica_audits
from replicas.replica.audits import (
    AUDIT_ENTRIES,
    AUDIT_MS,
    AUDITS_KEPT,
    DIGESTS_TIMEOUT_MS,
    LAST_DIGESTS_MS,
    LEAVE_MS,
    Divergence,
    compare,
    names_of,
)
from replicas.replica.peer_messages import AuditDigests, MemberQuery
from tests.replicas.replica.harness import Group
from tests.replicas.replica.test_core_snapshot_install import install_snapshot, state_of


class AuditedGroup(Group):
    """A group with some state: a held lock "x", and a second lock that is called often."""

    def __init__(self, size: int = 3) -> None:
        super().__init__(size)
        self.leader_id = self.leader()
        self.session = self.open(self.leader_id, 7)
        self.clients = {7: (self.leader_id, self.session)}
        self.attach(self.leader_id, 7, self.session)
        self.number = 0
        self.call(1, "acquire", True, 1)
        self.attach_to(2, "often")
        self.pass_ms(300)

    def attach_to(self, handle: int, name: str) -> None:
        self.send(self.leader_id, 7, wire.Attach(self.session, handle, "test", name, "Lock", (), 0, True))

    def call(self, handle: int, operation: str, *arguments: object) -> None:
        """Makes a call that is answered at once."""
        self.number += 1
        before = len(self.replies(7))
        self.send(self.leader_id, 7, wire.Call(self.session, 1, self.number, handle, operation, arguments, False))
        assert len(self.replies(7)) == before + 1

    def use(self, times: int = 1) -> None:
        """Calls the second lock, so that entries are applied without touching the corrupted objects."""
        for _ in range(times):
            self.call(2, "acquire", True, 1)
            self.call(2, "release", None)

    def later(self, span_ms: int = AUDIT_MS + 500) -> None:
        """Causes an audit, and lets it finish."""
        self.use()
        self.rest(span_ms)

    def rest(self, span_ms: int) -> None:
        """Advances the clock while the clients send keepalives."""
        for _ in range(0, span_ms, 500):
            for connection, (replica, session) in self.clients.items():
                if connection not in self.disconnected:
                    self.send(replica, connection, wire.Keepalive(session, 1))
            self.pass_ms(500)

    def object(self, replica: int, name: str = "x") -> Replicated:
        return self.replicas[replica].machine.registry.objects["test", name]

    def outcomes(self) -> dict[int, str]:
        """The corruption that each replica has found in its own state."""
        return {
            number: output.exit_reason
            for number, outputs in self.outputs.items()
            for output in outputs
            if output.exit_reason
        }

    def notices(self, replica: int) -> list[str]:
        return [notice for output in self.outputs[replica] for notice in output.notices]


PIECE = 24


@pytest.fixture
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes audits so small that a few objects need several."""
    monkeypatch.setattr(replica_audits, "PIECE", PIECE)
    monkeypatch.setattr(replica_audits, "SEARCH_PIECE", 2 * PIECE)


def sent(group: Group) -> int:
    """The number of digest messages that all replicas have sent."""
    return sum(
        isinstance(message, AuditDigests)
        for outputs in group.outputs.values()
        for output in outputs
        for _, message in output.send_now
    )


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("leads", [True, False])
def test_audit_names_corrupt_replica_and_object(size: int, leads: bool) -> None:
    """The object is unused, so it has not given a wrong reply yet."""
    group = AuditedGroup(size)
    victim = group.leader_id if leads else group.leader_id % size + 1
    group.later()
    assert not group.outcomes()
    group.object(victim).fence ^= 1 << 20  # type: ignore[attr-defined]
    group.later()
    outcomes = group.outcomes()
    assert set(outcomes) == {victim}
    assert group.leader() != victim, "it has handed over before"
    assert any(isinstance(message, wire.MoveOn) for message in group.received[7]) == leads
    assert (
        f"this replica, {victim}, differs from that of the majority in Lock 'x' of namespace 'test'" in outcomes[victim]
    )
    assert f"members replace {victim} ADDRESS" in outcomes[victim]
    for number in group.replicas:
        said = [notice for notice in group.notices(number) if f"replica {victim} differs" in notice]
        assert len(said) == (number != victim), "once, however often it is seen"
        assert all("in Lock 'x' of namespace 'test', as it was in slot" in notice for notice in said)


def test_audit_names_corrupt_object_that_is_in_use() -> None:
    """Its replies differ as well, but the report names the object first."""
    group = AuditedGroup()
    victim = group.leader_id % 3 + 1
    group.object(victim, "often").fence += 5  # type: ignore[attr-defined]
    group.use(3)
    group.later()
    assert "in Lock 'often' of namespace 'test'" in group.outcomes()[victim]


@pytest.mark.usefixtures("small_pieces")
def test_corruption_among_many_objects_is_found_within_a_round() -> None:
    """Each audit covers some objects, and one runs every AUDIT_ENTRIES entries or AUDIT_MS."""
    group = AuditedGroup()
    for number in range(2 * PIECE):
        group.attach_to(10 + number, f"l{number}")
    group.pass_ms(300)
    victim = group.leader_id % 3 + 1
    doomed = group.object(victim, f"l{2 * PIECE - 1}")
    doomed.lifetime = 2
    for _ in range(2):
        group.later()
        assert not group.outcomes()
    group.later()
    assert f"Lock 'l{2 * PIECE - 1}'" in group.outcomes()[victim]


def test_busy_leader_audits_by_entry_count() -> None:
    group = AuditedGroup()
    before = sent(group)
    core = group.replicas[group.leader_id]
    for number in range(AUDIT_ENTRIES + 1):
        core._router.submit(b"%d" % number, None)
    group.deliver_all()
    group.pass_ms(200)
    assert sent(group) - before == 3 * 2, "each to both others"


def test_idle_or_single_member_group_does_not_audit() -> None:
    """An idle group writes nothing to its disks, and a single replica has no peer to compare with."""
    group = AuditedGroup()
    group.later()
    before, applied = sent(group), group.replicas[group.leader_id].machine.applied
    group.rest(2 * AUDIT_MS)
    assert group.replicas[group.leader_id].machine.applied == applied
    assert sent(group) == before
    alone = AuditedGroup(1)
    alone.later()
    assert sent(alone) == 0


def test_two_differing_replicas_warn_and_continue() -> None:
    """Each warns once. Stopping either would stop the group, and might stop the correct one."""
    group = AuditedGroup(2)
    group.object(1).fence += 1  # type: ignore[attr-defined]
    for _ in range(3):
        group.later()
    assert not group.outcomes()
    for number in (1, 2):
        (said,) = [notice for notice in group.notices(number) if "differ in" in notice]
        assert "the states of replicas 1 and 2 differ in Lock 'x' of namespace 'test'" in said
        assert "no majority of the 2 members says which one is right" in said


def test_audit_is_undecided_until_third_replica_returns() -> None:
    group = AuditedGroup()
    down, wrong = (number for number in group.replicas if number != group.leader_id)
    group.isolate(down)
    group.object(wrong).fence += 1  # type: ignore[attr-defined]
    group.later(AUDIT_MS + DIGESTS_TIMEOUT_MS + 1000)
    assert not group.outcomes()
    assert [n for n in group.notices(group.leader_id) if "no majority of the 3 members" in n]
    group.cut.clear()
    group.later()
    group.later()
    assert set(group.outcomes()) == {wrong}


def test_three_differing_replicas_are_reported() -> None:
    group = AuditedGroup()
    for number in group.replicas:
        group.object(number).fence += number  # type: ignore[attr-defined]
    group.later()
    assert not group.outcomes()
    assert "the states of replicas 1 and 2 and 3 differ in Lock 'x'" in str(group.notices(1))


def test_audit_finds_two_replicas_corrupt_in_different_objects() -> None:
    """For each part, a majority disagrees with the corrupt replica."""
    group = AuditedGroup(5)
    first, second, *_ = (number for number in group.replicas if number != group.leader_id)
    group.object(first).fence += 1  # type: ignore[attr-defined]
    group.object(second, "often").attached += 1
    group.later()
    outcomes = group.outcomes()
    assert set(outcomes) == {first, second}
    assert "Lock 'x'" in outcomes[first]
    assert "Lock 'often'" in outcomes[second]


def test_learner_is_audited() -> None:
    group = AuditedGroup(3)
    four = group.join("r4")
    group.pass_ms(200)
    group.later()
    assert not group.outcomes()
    group.object(four).fence += 1  # type: ignore[attr-defined]
    group.later()
    assert set(group.outcomes()) == {four}


def test_replica_with_other_digest_format_is_not_compared() -> None:
    """Formats differ during a rolling upgrade. If it were compared, this empty account would differ."""
    group = AuditedGroup()
    other = group.leader_id % 3 + 1
    group.cut |= {(other, number) for number in group.replicas}
    group.use()
    group.pass_ms(AUDIT_MS + 500)
    slot = max(group.replicas[group.leader_id]._auditor._comparisons)
    for number in group.replicas:
        if number != other:
            group.replicas[number].on_peer_message(other, AuditDigests(slot, FORM + 1, b""))
    group.pass_ms(DIGESTS_TIMEOUT_MS + 500)
    assert not group.outcomes()
    assert not group.notices(group.leader_id)


def test_replica_that_caught_up_is_not_marked_corrupt() -> None:
    """It also applies the audits that it missed, for which its peers no longer have digests."""
    group = AuditedGroup()
    away = group.leader_id % 3 + 1
    group.isolate(away)
    for _ in range(AUDITS_KEPT + 3):
        group.later()
    group.cut.clear()
    group.later()
    group.later()
    assert group.replicas[away].machine.digest == group.replicas[group.leader_id].machine.digest
    assert not group.outcomes()
    assert len(group.replicas[away]._auditor._comparisons) <= AUDITS_KEPT


def test_peer_digests_arriving_before_own_are_kept() -> None:
    """A lagging follower receives them before it applies the audit, and they are not sent again."""
    group = AuditedGroup()
    late = group.leader_id % 3 + 1
    for _ in range(AUDITS_KEPT + 1):
        group.later()
    auditing = group.replicas[late]._auditor
    assert len(auditing._comparisons) == AUDITS_KEPT
    slot = group.replicas[late].machine.applied + 1
    group.replicas[late].on_peer_message(group.leader_id, AuditDigests(slot, FORM, b""))
    assert auditing._comparisons[slot].reports == {group.leader_id: b""}
    assert len(auditing._comparisons) == AUDITS_KEPT


def test_compare_works_per_part_and_counts_only_members() -> None:
    same, other, third = {HEAD: b"h", 1: b"a", 2: b"b"}, {HEAD: b"h", 1: b"a", 2: b"?"}, {HEAD: b"h", 1: b"a"}
    assert compare((1, 2, 3), {1: same, 2: same, 3: same}) == ({}, [])
    assert compare((1, 2, 3), {1: same, 2: same, 3: other}) == ({3: [2]}, [])
    assert compare((1, 2, 3), {1: third, 2: third, 3: other}) == ({3: [2]}, []), "unexpected content"
    assert compare((1, 2, 3), {1: same, 3: other}) == ({}, [2]), "no majority agrees"
    assert compare((1, 2, 3), {1: same, 2: same, 9: other}) == ({9: [2]}, []), "a learner"
    assert compare((1, 2, 3), {1: same, 8: other, 9: other}) == ({}, [2]), "learners do not count toward the majority"
    assert compare((1, 2, 3), {1: same, 2: other, 3: third}) == ({}, [2])


# --- an object that gave a wrong reply before it was audited ----------------------------------------------------------


def diverged_group(leads: bool) -> tuple[AuditedGroup, int]:
    """A group with enough objects for several audits, and a replica on which one of them has given a wrong reply."""
    group = AuditedGroup()
    for number in range(3 * PIECE):
        group.attach_to(10 + number, f"l{number}")
    group.attach_to(5000, "late")
    group.pass_ms(300)
    victim = group.leader_id if leads else group.leader_id % 3 + 1
    late = group.object(victim, "late")
    late.owner, late.count = group.session, 1  # type: ignore[attr-defined]
    group.call(5000, "acquire", False, 1)
    group.pass_ms(300)
    return group, victim


@pytest.mark.usefixtures("small_pieces")
@pytest.mark.parametrize("leads", [True, False])
def test_diverged_replica_refuses_clients_while_locating_object(leads: bool) -> None:
    """The replica is known to be corrupt long before an audit reaches the object."""
    group, victim = diverged_group(leads)
    group.clients[9] = (victim, group.open(victim, 9))
    group.rest(AUDIT_MS + 500)
    assert not any(isinstance(message, wire.MoveOn) for message in group.received[9][:-1])
    assert isinstance(group.received[9][-1], wire.MoveOn)
    assert 9 in group.disconnected
    group.send(victim, 11, wire.Open(b"late", 10_000, "test", "late"))
    assert [type(message) for message in group.received[11]] == [wire.MoveOn], "nor anybody new"
    if leads:
        assert group.leader() != victim
    group.pass_ms(3000)
    outcomes = group.outcomes()
    assert set(outcomes) == {victim}
    assert "in Lock 'late' of namespace 'test'" in outcomes[victim]
    others = [number for number in group.replicas if number != victim]
    for other in others:
        assert any("in Lock 'late' of namespace" in notice for notice in group.notices(other))


@pytest.mark.usefixtures("small_pieces")
def test_diverged_replica_is_marked_even_if_no_object_differs() -> None:
    """The object has been dropped, and only the digest of the replies still differs."""
    group, victim = diverged_group(leads=False)
    late = group.object(victim, "late")
    late.owner, late.count = None, 0  # type: ignore[attr-defined]
    good = group.object(group.leader_id, "late")
    for name in ("fence", "owner", "count", "thread"):
        setattr(late, name, getattr(good, name))
    group.rest(AUDIT_MS + 500)
    assert group.replicas[victim]._auditor.divergence is not None
    group.pass_ms(5000)
    outcome = group.outcomes()[victim]
    assert "session" in outcome or "the answers that it has given so far" in outcome


def test_diverged_replica_exits_only_after_its_clients_have_had_time_to_move() -> None:
    group = AuditedGroup()
    victim = group.leader_id % 3 + 1
    group.object(victim).fence ^= 1 << 20
    group.use()
    while not any("has stopped serving clients" in notice for notice in group.notices(victim)):
        assert group.now_ms < 3 * AUDIT_MS
        group.send(group.leader_id, 7, wire.Keepalive(group.session, 1))
        group.pass_ms(100, step_ms=100)
    group.pass_ms(LEAVE_MS - 200)
    assert not group.outcomes()
    group.pass_ms(300)
    assert set(group.outcomes()) == {victim}


def test_peers_report_a_difference_in_no_object_if_the_audit_has_covered_all() -> None:
    group = AuditedGroup()
    victim = group.leader_id % 3 + 1
    group.replicas[victim].machine._checksum ^= 1
    group.later()
    assert sum(f"replica {victim} differs" in notice for notice in group.notices(group.leader_id)) == 1


@pytest.mark.parametrize("is_searching", [False, True])
def test_heavy_audit_delays_the_next_unless_an_object_is_hunted(is_searching: bool) -> None:
    group = Group()
    leader = group.replicas[group.leader()]
    audits = replica_audits.AuditSchedule(leader.paxos, AUDIT_MS, now_ms=0)
    audits.note_weight(2 * AUDIT_MS * replica_audits.WEIGHT_PER_MS, now_ms=0)
    if is_searching:
        audits.start_search(2, now_ms=0)
    assert bool(audits.take_due(leader.machine, 2 * AUDIT_MS - 1)) == is_searching
    assert bool(audits.take_due(leader.machine, 2 * AUDIT_MS)) != is_searching


def test_audit_that_a_snapshot_interrupts_is_not_finished() -> None:
    """Its digests would be of a state that the replica no longer has."""
    group = AuditedGroup()
    behind = group.leader_id % 3 + 1
    group.isolate(behind)
    group.use()
    replica = group.replicas[behind]
    (audit,) = replica._auditor.take_due(replica.machine, group.now_ms + AUDIT_MS)
    replica._auditor.begin(replica.machine, log_commands.codec.decode(audit))
    install_snapshot(group, behind, state_of(group, group.leader_id))
    assert sent(group) == 0


def test_diverged_replica_logs_nothing_for_a_new_client() -> None:
    group = AuditedGroup()
    victim = group.leader_id % 3 + 1
    auditor = group.replicas[victim]._auditor
    auditor.divergence, auditor.busy = Divergence("it differs", group.now_ms), True
    group.deliver_all()
    group.send(victim, 11, wire.Open(b"late", 10_000, "test", "late"))
    assert [type(message) for message in group.received[11]] == [wire.MoveOn]
    assert list(group.replicas[group.leader_id].machine.sessions) == [group.session]


def test_accounts_are_kept_only_for_the_newest_audits() -> None:
    auditor = Group().replicas[1]._auditor
    for slot in range(1, AUDITS_KEPT + 3):
        auditor.on_digests(2, AuditDigests(slot, FORM, b""))
    assert list(auditor._comparisons) == list(range(3, AUDITS_KEPT + 3))


@pytest.mark.parametrize("last", ["is audited", "is deleted"])
def test_diverged_replica_stays_until_no_object_is_left_to_audit(last: str) -> None:
    group = AuditedGroup()
    replica = group.replicas[group.leader_id]
    first, second = replica.machine.registry.numbers
    divergence = replica._auditor.divergence = Divergence("it differs", group.now_ms)
    (body,) = replica._auditor.take_due(replica.machine, group.now_ms + AUDIT_MS)
    audit = log_commands.codec.decode(body)
    replica._auditor.begin(replica.machine, audit._replace(objects=(first,)))
    assert divergence.exit_ms == group.now_ms + replica_audits.SEARCH_MS
    if last == "is deleted":
        del replica.machine.registry.numbers[second]
    replica._auditor.begin(replica.machine, audit._replace(objects=(second,) if last == "is audited" else ()))
    assert divergence.exit_ms == group.now_ms + LAST_DIGESTS_MS


def test_accounts_that_differ_are_not_judged_before_the_replicas_own() -> None:
    auditor = Group(2).replicas[1]._auditor
    for source in 1, 2:
        auditor.on_digests(source, AuditDigests(5, FORM, bytes([source]) * PART_BYTES))
    assert (auditor.busy, auditor.divergence) == (False, None)


@pytest.mark.parametrize(("version", "accounts"), [(OLDEST_SERVED, 6), (CLASSES_SINCE, 0)])
def test_audit_is_skipped_in_the_version_whose_states_may_differ(version: int, accounts: int) -> None:
    group = Group(version=version)
    group.held = {MemberQuery}  # so that it stays at that version
    leader = group.replicas[group.leader()]
    (audit,) = leader._auditor.take_due(leader.machine, group.now_ms + AUDIT_MS)
    leader.submit_own(log_commands.codec.decode(audit))
    group.pass_ms(300)
    assert sent(group) == accounts


@pytest.mark.parametrize(("parts", "text"), [([1, 2, 3], "1, 2, 3"), ([1, 2, 3, 4], "1, 2, 3 and 1 more")])
def test_message_names_three_parts_and_counts_the_rest(parts: list[int], text: str) -> None:
    assert names_of(parts, SimpleNamespace(name=str)) == text
