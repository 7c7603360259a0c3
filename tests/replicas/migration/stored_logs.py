# SPDX-License-Identifier: Apache-2.0
"""The files in `logs`: for each release, logs that its own code has applied, with its replies and its final state.

Each file is a list of `StoredLog` in msgpack, compressed with xz.
"""

import lzma
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import msgpack

from dthreading.wire.codec import unpack_state
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.machine.snapshot_records import split_records
from tests.replicas.migration.replayer import Entries, replay

FOLDER: Final = Path(__file__).with_name("logs")


class StoredLog(NamedTuple):
    """The arguments of `replay`, and what it has returned in a release."""

    name: str
    version: int
    entries: Entries
    results: list
    snapshot: bytes


def write(release: str, logs: list[StoredLog]) -> None:
    (FOLDER / f"{release}.bin").write_bytes(lzma.compress(msgpack.packb(logs), preset=9 | lzma.PRESET_EXTREME))


@cache
def logs_of(release: str) -> list[StoredLog]:
    packed = lzma.decompress((FOLDER / f"{release}.bin").read_bytes())
    return [StoredLog(*fields) for fields in msgpack.unpackb(packed, use_list=False)]


def difference(log: StoredLog) -> str | None:
    """Replays the log with today's code, and describes the first thing that differs from the release."""
    results, snapshot = replay(log.version, log.entries)
    for slot, (stored, result) in enumerate(zip(log.results, results, strict=False), 1):
        if result != stored:
            _, value = log.entries[slot - 1]
            return f"slot {slot}, {log_commands.decode_or_none(value)}, gives {result} instead of {stored}"
    if isinstance(snapshot, str):
        return f"slot {len(results) + 1} raises {snapshot}"
    # Both snapshots are written by today's code, so that their format may change.
    expected = Machine.restore([log.snapshot]).dump()
    for stored, record in zip(split_records([expected]), split_records([snapshot]), strict=True):
        if record != stored:
            return f"the state has {unpack_state(record)} instead of {unpack_state(stored)}"
    return None
