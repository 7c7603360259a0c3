# SPDX-License-Identifier: Apache-2.0
"""When a replica takes a snapshot, and how it writes it in slices.

Simulations take snapshots sooner than every fifty thousand entries, so the real thresholds are tested here.
"""

import itertools

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.bugs import UnwritableObject
from replicas.machine.core import Machine
from replicas.objects import KINDS
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot
from replicas.replica import snapshots
from replicas.replica.core import Replica
from replicas.replica.output import BeginSnapshot, FinishSnapshot, SnapshotChunk
from replicas.replica.snapshots import ENTRIES, LOG_BYTES, SnapshotTaker
from tests.replicas.replica.harness import Group

# --- taking a snapshot ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("size", "count"), [(10, ENTRIES), (LOG_BYTES // 8, 8), (LOG_BYTES + 1, 1)])
def test_snapshot_is_due_by_entry_count_or_bytes(size: int, count: int) -> None:
    cutting = SnapshotTaker(0)
    for _ in range(count - 1):
        cutting.count_applied(size)
    assert not cutting.busy
    cutting.count_applied(size)
    assert cutting.busy


def _filled(monkeypatch: pytest.MonkeyPatch) -> tuple[Group, int]:
    """A group whose snapshots are due every 20 entries, in slices of a few bytes; and its leader."""
    monkeypatch.setattr(snapshots, "ENTRIES", 20)
    monkeypatch.setattr(snapshots, "SLICE_BYTES", 10)
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session, "Semaphore", 3)
    for number in range(1, 61):
        group.send(leader, 7, wire.Call(session, 0, number, 1, "release", (1,), False))
        if number % 10 == 0:
            group.pass_ms(20)  # the followers apply with their periodic tasks
    return group, leader


def test_snapshot_is_written_in_slices_while_commands_apply(monkeypatch: pytest.MonkeyPatch) -> None:
    """The snapshot holds the state as it was when writing began."""
    group, leader = _filled(monkeypatch)
    for number, outputs in group.outputs.items():
        works = [work for output in outputs for work in output.snapshot]
        assert len([work for work in works if isinstance(work, BeginSnapshot)]) >= 2, f"replica {number}"
        begun: BeginSnapshot | None = None
        data, whole = b"", 0
        for work in works:
            match work:
                case BeginSnapshot():
                    assert begun is None, "one at a time"
                    begun, data = work, b""
                case SnapshotChunk(data=chunk):
                    data += chunk
                case FinishSnapshot(slot=slot):
                    assert begun is not None
                    assert slot == begun.slot
                    restored = Machine.restore([data])
                    assert restored.applied == slot
                    begun, whole = None, whole + 1
        assert whole >= 2
    beginnings = [
        work.slot for output in group.outputs[leader] for work in output.snapshot if isinstance(work, BeginSnapshot)
    ]
    assert all(after - before >= 20 for before, after in itertools.pairwise(beginnings))


def test_snapshot_records_promised_ballot(monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries that a new leader has reproposed precede its LEADS entry, so their ballot is not in force yet."""
    group, leader = _filled(monkeypatch)
    core = group.replicas[leader]
    promised = Ballot(core.paxos.promised.round + 5, core.paxos.promised.replica)
    core.paxos._promise_at_least(promised)
    cutting = SnapshotTaker(0)
    cutting.count_applied(LOG_BYTES)
    (begun,) = cutting.work(core.machine, core.paxos)
    assert isinstance(begun, BeginSnapshot)
    assert begun.promised == promised


def test_entries_applied_during_snapshot_count_toward_next(monkeypatch: pytest.MonkeyPatch) -> None:
    group, leader = _filled(monkeypatch)
    core = group.replicas[leader]
    group.deliver_all()
    cutting = SnapshotTaker(0)
    for _ in range(20):
        cutting.count_applied(1)
    assert [type(work) for work in cutting.work(core.machine, core.paxos)] == [BeginSnapshot]
    for _ in range(20):
        cutting.count_applied(1)
    kinds = [type(work) for _ in range(10_000) for work in cutting.work(core.machine, core.paxos)][:-1]
    finished = kinds.index(FinishSnapshot)
    assert set(kinds[:finished]) == {SnapshotChunk}
    assert kinds[finished + 1] is BeginSnapshot, "the next was due already"


def test_log_is_truncated_only_up_to_durable_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    group, leader = _filled(monkeypatch)
    core = group.replicas[leader]
    assert core.paxos._log.first == 1, "no snapshot is known to be durable yet"
    begun = [work for output in group.outputs[leader] for work in output.snapshot if isinstance(work, BeginSnapshot)]
    first, second = begun[:2]
    core.snapshot_saved(second.slot, second.chain)
    assert core.paxos._log.first == second.slot + 1
    assert core.status()["snapshot"] == second.slot
    core.snapshot_saved(first.slot, first.chain)  # the sync may be reported late
    assert core.paxos._log.first == second.slot + 1
    assert core.status()["snapshot"] == second.slot


def test_restart_cancels_snapshot_in_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    group, leader = _filled(monkeypatch)
    core = group.replicas[leader]
    cutting = SnapshotTaker(0)
    cutting.count_applied(LOG_BYTES)
    cutting.work(core.machine, core.paxos)
    cutting.count_applied(LOG_BYTES - 1)
    cutting.restart(99)
    assert cutting.slot == 99
    assert not cutting.busy
    assert cutting.work(core.machine, core.paxos) == []
    cutting.count_applied(1)
    assert not cutting.busy, "what is in the other snapshot does not count"


# --- entries that change many elements --------------------------------------------------------------------------------


@pytest.mark.parametrize(("kind", "strings"), [("Dict", 200), ("Set", 200), ("List", 100)])
def test_elements_of_updates_make_a_snapshot_due(monkeypatch: pytest.MonkeyPatch, kind: str, strings: int) -> None:
    batch = pack_strings([b"m%d" % number for number in range(strings)])
    _check_snapshot_every_third_call(monkeypatch, (kind,), "update", (batch, False))


def test_items_of_priority_batches_make_a_snapshot_due(monkeypatch: pytest.MonkeyPatch) -> None:
    arguments = (True, *joined([b"item"] * 100), tuple(range(100)), 1)
    _check_snapshot_every_third_call(monkeypatch, ("PriorityQueue", 0, False), "put_many", arguments)


def _check_snapshot_every_third_call(
    monkeypatch: pytest.MonkeyPatch, attachment: tuple[object, ...], operation: str, arguments: tuple[object, ...]
) -> None:
    """Each call changes 100 elements."""
    monkeypatch.setattr(snapshots, "ELEMENTS", 300)
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session, *attachment)
    for number in range(1, 7):
        group.send(leader, 7, wire.Call(session, 0, number, 1, operation, arguments, False))
        group.pass_ms(400)
        for outputs in group.outputs.values():
            begun = [work for output in outputs for work in output.snapshot if isinstance(work, BeginSnapshot)]
            assert len(begun) == number // 3


def test_replica_wants_iterations_until_its_snapshot_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise an idle replica would write only one slice for each tick."""
    monkeypatch.setattr(snapshots, "SLICE_BYTES", 10)
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica._snapshots.count_applied(LOG_BYTES + 1)
    works = []
    while replica.wants_iteration:
        works += replica.take().snapshot
    assert sum(isinstance(work, FinishSnapshot) for work in works) == 1


def test_next_snapshot_is_due_by_the_size_of_the_last_one_alone() -> None:
    """Otherwise the log would stay long after the state has shrunk."""
    replica = Group(1).replicas[1]
    taker = SnapshotTaker(0, size=10 * LOG_BYTES)
    taker.want()
    while taker.busy:
        taker.work(replica.machine, replica.paxos)
    taker.count_applied(LOG_BYTES)
    assert taker.busy


def test_changed_elements_count_once_toward_a_snapshot() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.machine.elements = snapshots.ELEMENTS // 2
    for connection in range(3):
        group.open(1, connection)
    assert not any(output.snapshot for output in group.outputs[1])


def test_bytes_of_applied_entries_make_a_snapshot_due(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "LOG_BYTES", 1000)
    group = Group(1)
    session = group.open(group.leader(), 7)
    group.attach(1, 7, session, "SimpleQueue")
    for number in 1, 2:
        group.send(1, 7, wire.Call(session, 0, number, 1, "put", (False, bytes(500)), False))
        assert any(output.snapshot for output in group.outputs[1]) == (number == 2)


def test_quiet_replica_takes_its_snapshot_sooner() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica._snapshots.restart(0, size=2 * LOG_BYTES)
    replica._snapshots.count_applied(LOG_BYTES)
    assert not replica.wants_iteration
    group.pass_ms(2 * snapshots.QUIET_MS, step_ms=100)
    assert any(output.snapshot for output in group.outputs[1])


def test_quiet_replica_waits_with_its_snapshot_if_its_shell_says_so() -> None:
    """In a database, the early snapshots of a growing backlog would write five times its size."""
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.shell.snapshots_when_quiet = False
    replica._snapshots.restart(0, size=2 * LOG_BYTES)
    replica._snapshots.count_applied(LOG_BYTES)
    group.pass_ms(2 * snapshots.QUIET_MS, step_ms=100)
    assert not any(output.snapshot for output in group.outputs[1])


def test_snapshot_that_is_requested_during_another_follows_it() -> None:
    """A backup waits for it."""
    replica, taker, works = Group(1).replicas[1], SnapshotTaker(0), []
    for _ in range(2):
        taker.want()
        works += taker.work(replica.machine, replica.paxos)
    while taker.busy:
        works += taker.work(replica.machine, replica.paxos)
    assert sum(isinstance(work, FinishSnapshot) for work in works) == 2


# --- at a new machine version -----------------------------------------------------------------------------------------


def _begun(group: Group, number: int) -> list[BeginSnapshot]:
    return [work for output in group.outputs[number] for work in output.snapshot if isinstance(work, BeginSnapshot)]


def test_each_running_replica_writes_one_optional_snapshot_at_a_new_machine_version() -> None:
    group = Group(version=MACHINE_VERSION - 1)
    group.pass_ms(5_000)
    for number in group.replicas:
        (begun,) = _begun(group, number)
        assert begun.is_optional
        assert Limits.from_settings(begun.configuration.settings).machine_version == MACHINE_VERSION


def test_no_snapshot_is_written_for_a_machine_version_that_is_replayed_at_a_start() -> None:
    group = Group(version=MACHINE_VERSION - 1)
    group.replicas[3].shell.recovered_slot = 1000
    group.pass_ms(5_000)
    assert group.replicas[3].machine.limits.machine_version == MACHINE_VERSION
    assert not _begun(group, 3)


@pytest.mark.parametrize("reason", ["due", "required"])
def test_optional_request_does_not_make_another_snapshot_optional(reason: str) -> None:
    replica = Group(1).replicas[1]
    taker = SnapshotTaker(0)
    if reason == "due":
        taker.count_applied(LOG_BYTES)
    else:
        taker.want()
    taker.want(is_optional=True)
    (begun,) = taker.work(replica.machine, replica.paxos)
    assert not begun.is_optional


# --- an object that cannot be written ---------------------------------------------------------------------------------


def _with_unwritable_lock(monkeypatch: pytest.MonkeyPatch) -> Replica:
    group = Group(1)
    leader = group.leader()
    group.attach(leader, 7, group.open(leader, 7))
    monkeypatch.setattr(KINDS["Lock"], "dump", lambda _: {}["planted"])
    return group.replicas[leader]


def _write(taker: SnapshotTaker, replica: Replica) -> None:
    while taker.busy:
        taker.work(replica.machine, replica.paxos)


def test_optional_snapshot_is_given_up_for_an_unwritable_object(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = _with_unwritable_lock(monkeypatch)
    taker = SnapshotTaker(0)
    taker.want(is_optional=True)
    _write(taker, replica)
    assert (taker.failed.slot, taker.failed.fault.subject.name) == (replica.machine.applied, "x")
    monkeypatch.undo()
    taker.want(is_optional=True)
    _write(taker, replica)
    assert taker.failed is None


def test_snapshot_that_was_given_up_does_not_delay_the_due_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the log, which is in memory too, would grow without bound."""
    replica = _with_unwritable_lock(monkeypatch)
    taker = SnapshotTaker(0)
    taker.count_applied(LOG_BYTES - 1)
    taker.want(is_optional=True)
    _write(taker, replica)
    taker.count_applied(1)
    with pytest.raises(UnwritableObject):
        _write(taker, replica)
