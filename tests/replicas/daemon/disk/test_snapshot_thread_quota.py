# SPDX-License-Identifier: Apache-2.0
"""The snapshot thread under a quota: the disk reports free space, but writes fail."""

import asyncio
import errno
import random
from pathlib import Path
from unittest.mock import Mock

import pytest

from replicas.daemon.disk.snapshot_thread import FreeSpaceCheck, SnapshotThread
from replicas.paxos.values import NO_BALLOT
from replicas.replica.output import BeginSnapshot, FinishSnapshot, SnapshotChunk
from replicas.storage import Storage
from tests.faults.sim.core.disk import SimulatedDisk
from tests.replicas.storage.harness import CONFIGURATION, SEGMENT_BYTES, accepted, formatted, reopen


def write_snapshot(storage: Storage, folder: Path, *, optional: bool = True, prepares: bool = False) -> Mock:
    """Writes a snapshot as large as a segment, and returns the handler. `prepares` makes a segment meanwhile."""
    handler = Mock()

    async def scenario() -> None:
        keeper = SnapshotThread(storage, asyncio.get_running_loop(), handler)
        if optional:
            keeper.make_next_optional(FreeSpaceCheck(folder, handler.no_room))
        keeper.submit(BeginSnapshot(1, CONFIGURATION, 0, NO_BALLOT), b"")
        keeper.submit(SnapshotChunk(bytes(SEGMENT_BYTES)), b"")
        if prepares:
            keeper.prepare()
        keeper.submit(FinishSnapshot(1), b"")
        done = asyncio.Event()
        handler.disk_failed.side_effect = lambda _: done.set()
        keeper.run_then(lambda: None, lambda _: done.set())
        await asyncio.wait_for(done.wait(), 10)
        keeper.close()

    asyncio.run(scenario())
    return handler


def calls_of(handler: Mock) -> list[str]:
    return [name for name, _, _ in handler.method_calls]


@pytest.mark.parametrize(
    ("room", "prepares"),
    [(0, False), (SEGMENT_BYTES, False), (SEGMENT_BYTES * 3 // 2, True)],
    ids=["contents", "header", "next segment"],
)
def test_optional_snapshot_without_room_is_discarded(tmp_path: Path, room: int, prepares: bool) -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    disk.capacity = disk.used_bytes() + room
    assert calls_of(write_snapshot(storage, tmp_path, prepares=prepares)) == ["no_room"]
    assert not [name for name in disk.names() if name.startswith("snapshot")]
    assert ("log-0000000002" in disk.names()) == prepares
    storage.sync([accepted(1), accepted(2)])
    disk.capacity = None
    assert calls_of(write_snapshot(storage, tmp_path)) == ["snapshot_saved"]
    assert reopen(disk).recovered.durable.entries == (accepted(2),)


@pytest.mark.parametrize(
    ("operation", "error", "optional", "outcome"),
    [
        ("create", errno.EDQUOT, True, "no_room"),
        ("make_room", errno.EDQUOT, True, "no_room"),
        ("make_room", errno.EFBIG, True, "no_room"),
        ("make_room", errno.EIO, True, "disk_failed"),
        ("make_room", errno.EDQUOT, False, "disk_failed"),
        ("sync", errno.ENOSPC, True, "disk_failed"),
    ],
)
def test_only_lack_of_room_in_optional_file_is_survived(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operation: str, error: int, optional: bool, outcome: str
) -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    monkeypatch.setattr(disk, operation, Mock(side_effect=OSError(error, "failed")))
    assert calls_of(write_snapshot(storage, tmp_path, optional=optional)) == [outcome]
