# SPDX-License-Identifier: Apache-2.0
"""When a replica takes a snapshot, how it writes it in slices, and how it assembles a peer's snapshot from parts.

Simulations take snapshots sooner than every fifty thousand entries, so the real thresholds are tested here.
"""

from __future__ import annotations

import itertools
import random

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.kinds.batches import joined
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.paxos.values import Ballot
from replicas.replica import snapshot_policy
from replicas.replica.output import BeginSnapshot, FinishSnapshot, KeepSnapshotPart, SnapshotChunk
from replicas.replica.peer_messages import SnapshotPart, SnapshotRequest
from replicas.replica.snapshot_policy import ENTRIES, INSTALL_MS, LOG_BYTES, PART_RETRY_MS, SnapshotFetch, SnapshotTaker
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
    monkeypatch.setattr(snapshot_policy, "ENTRIES", 20)
    monkeypatch.setattr(snapshot_policy, "SLICE_BYTES", 10)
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


# --- fetching a peer's snapshot ---------------------------------------------------------------------------------------


def part(slot: int, offset: int, data: bytes, *, last: bool = False, total: int = 0) -> SnapshotPart:
    return SnapshotPart(slot, b"header", offset, data, last, total)


def test_fetch_requests_parts_sequentially() -> None:
    fetching = SnapshotFetch()
    assert fetching.want(2, 0) == [(2, SnapshotRequest(0, 0))]
    first, second = part(50, 0, b"abc", total=5), part(50, 3, b"de", last=True, total=5)
    assert fetching.on_part(2, first, 10, 1) == ([KeepSnapshotPart(2, first)], [(2, SnapshotRequest(50, 3))])
    assert fetching.received == (3, 5)
    assert fetching.on_part(2, second, 10, 2) == ([KeepSnapshotPart(2, second)], [])
    assert fetching.want(2, 2 + INSTALL_MS - 1) == [], "it is being checked and loaded"
    assert fetching.want(2, 2 + INSTALL_MS) == [(2, SnapshotRequest(0, 0))]


def test_fetch_restarts_after_part_timeout() -> None:
    """It starts from the first part, because the peer may have a newer snapshot by now."""
    fetching = SnapshotFetch()
    fetching.want(2, 0)
    fetching.on_part(2, part(50, 0, b"abc"), 10, 5)
    assert fetching.want(2, 5 + PART_RETRY_MS - 1) == []
    assert fetching.want(3, 5 + PART_RETRY_MS) == [(3, SnapshotRequest(0, 0))]
    assert fetching.on_part(2, part(50, 3, b"de"), 10, 5 + PART_RETRY_MS) == ([], []), "the one who was asked before"
    assert fetching.received[0] == 0


def test_fetch_restarts_on_newer_snapshot() -> None:
    fetching = SnapshotFetch()
    fetching.want(2, 0)
    fetching.on_part(2, part(50, 0, b"abc"), 10, 1)
    newer = part(60, 0, b"xyz")
    assert fetching.on_part(2, newer, 10, 2) == ([KeepSnapshotPart(2, newer)], [(2, SnapshotRequest(60, 3))])
    assert fetching.on_part(2, part(50, 3, b"de"), 10, 3) == ([], [])
    assert fetching.received == (0, 0), "nothing is on its way any more"
    assert fetching.want(2, 4) == [(2, SnapshotRequest(0, 0))], "and nothing is waited for"


@pytest.mark.parametrize(
    "wrong", [part(50, 4, b"x"), part(50, 2, b"x"), part(51, 3, b"x"), part(10, 0, b"x"), part(9, 0, b"x")]
)
def test_fetch_discards_noncontiguous_or_stale_part(wrong: SnapshotPart) -> None:
    fetching = SnapshotFetch()
    fetching.want(2, 0)
    fetching.on_part(2, part(50, 0, b"abc"), 10, 1)
    assert fetching.on_part(2, wrong, 10, 2) == ([], [])
    assert fetching.want(2, 3) == [(2, SnapshotRequest(0, 0))]


def test_fetch_assembles_one_snapshot_despite_loss_and_duplicates() -> None:
    """Two peers take new snapshots at random, and parts are lost, duplicated or delayed."""
    rng = random.Random(3)
    peers = {2: (40, rng.randbytes(40)), 3: (45, rng.randbytes(70))}
    fetching, now_ms, wholes = SnapshotFetch(), 0, 0
    kept: list[SnapshotPart] = []
    late: list[tuple[int, SnapshotPart]] = []
    asked: list[tuple[int, SnapshotRequest]] = []
    for _ in range(20_000):
        now_ms += rng.choice((1, 5, PART_RETRY_MS // 3))
        if rng.random() < 0.004:
            peer = rng.choice((2, 3))
            peers[peer] = (peers[peer][0] + rng.randint(1, 9), rng.randbytes(rng.randint(1, 90)))
        if not asked:
            asked += fetching.want(rng.choice((2, 3)), now_ms)  # type: ignore[arg-type]
        for peer, request in asked:
            slot, data = peers[peer]
            offset = request.offset if request.slot == slot else 0
            piece = data[offset : offset + 10]
            answer = SnapshotPart(slot, b"", offset, piece, offset + 10 >= len(data), len(data))
            late += [(peer, answer)] * rng.choice((0, 1, 1, 1, 1, 1, 2))
        asked = []
        while late and rng.random() < 0.9:
            peer, answer = late.pop(rng.randrange(len(late)))
            work, more = fetching.on_part(peer, answer, 30, now_ms)
            asked += more  # type: ignore[arg-type]
            for piece_kept in work:
                assert isinstance(piece_kept, KeepSnapshotPart)
                kept = [piece_kept.part] if piece_kept.part.offset == 0 else [*kept, piece_kept.part]
                assert sum(len(one.data) for one in kept[:-1]) == piece_kept.part.offset
                assert len({one.slot for one in kept}) == 1
                if piece_kept.part.last:
                    assert sum(len(one.data) for one in kept) == piece_kept.part.total
                    wholes += 1
                    fetching.done()
    assert wholes > 100


def test_snapshot_fetch_reports_bytes_received() -> None:
    fetching = SnapshotFetch()
    assert fetching.received == (0, 0)
    fetching.want(1, 1000)
    assert fetching.received == (0, 0)
    fetching.on_part(1, SnapshotPart(7, b"", 0, bytes(10), False, 25), 0, 1000)
    fetching.on_part(1, SnapshotPart(7, b"", 10, bytes(10), False, 25), 0, 1000)
    assert fetching.received == (20, 25)
    fetching.done()
    assert fetching.received == (0, 0)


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
    monkeypatch.setattr(snapshot_policy, "ELEMENTS", 300)
    group = Group(version=MACHINE_VERSION)
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session, *attachment)
    for number in range(1, 7):
        group.send(leader, 7, wire.Call(session, 0, number, 1, operation, arguments, False))
        group.pass_ms(400)
        for outputs in group.outputs.values():
            begun = [work for output in outputs for work in output.snapshot if isinstance(work, BeginSnapshot)]
            assert len(begun) == number // 3
