# SPDX-License-Identifier: Apache-2.0
"""Damage to a copy of a replica's files, of the kinds that keep it from starting."""

import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Final

from dthreading.wire.messages import Call
from replicas.machine import log_commands
from replicas.paxos.values import Entry
from replicas.storage.batches import HEAD_BYTES, encode_entry
from replicas.storage.directory import IDENTITY_NAME
from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR
from replicas.storage.segments import segment_indexes, segment_name
from replicas.storage.snapshot_file import SNAPSHOT_NAME

__all__ = ["BAD_BYTES", "DAMAGES", "Files"]

Files = dict[str, bytearray]
"""The contents of a directory, by name."""


def _segments(files: Files) -> list[str]:
    return [segment_name(index) for index in segment_indexes([*files]) if any(files[segment_name(index)])]


def _place_in_log(files: Files, rng: random.Random) -> tuple[bytearray, int]:
    """Return a segment and an offset in its written part. The segment is a new one if no log is left."""
    data = rng.choice([files[name] for name in _segments(files)] or [bytearray(b"?")])
    return data, rng.randrange(len(data.rstrip(b"\0")))


def _flip_anywhere(files: Files, _entries: Sequence[Entry], rng: random.Random) -> None:
    data, offset = _place_in_log(files, rng)
    data[offset] ^= 1 << rng.randrange(8)


def _flip_in_entry(files: Files, entries: Sequence[Entry], rng: random.Random) -> None:
    """Damage one entry. All types of commands and operations are equally likely, since rare ones matter most."""
    by_type: dict[object, list[Entry]] = defaultdict(list)
    for entry in entries:
        command = log_commands.decode_or_none(entry.value)
        by_type[command.operation if isinstance(command, Call) else type(command)].append(entry)
    if by_type:
        head = encode_entry(rng.choice(rng.choice([*by_type.values()])))[:HEAD_BYTES]
        for name in reversed(_segments(files)):
            if (offset := files[name].rfind(head)) >= 0:
                files[name][offset + rng.randrange(HEAD_BYTES)] ^= 1 << rng.randrange(8)
                return


def _overwrite_sectors(files: Files, _entries: Sequence[Entry], rng: random.Random) -> None:
    data, offset = _place_in_log(files, rng)
    start = offset - offset % SECTOR
    length = min(rng.choice((1, 8, 40)) * SECTOR, len(data) - start)
    data[start : start + length] = rng.choice((bytes, rng.randbytes))(length)


def _truncate(files: Files, _entries: Sequence[Entry], rng: random.Random) -> None:
    data, offset = _place_in_log(files, rng)
    del data[offset:]


def _remove(files: Files, _entries: Sequence[Entry], rng: random.Random) -> None:
    files.pop(rng.choice([IDENTITY_NAME, END_MARK_NAME, SNAPSHOT_NAME, *_segments(files)]), None)


def _flip_in_other_file(files: Files, _entries: Sequence[Entry], rng: random.Random) -> None:
    if data := files.get(rng.choice((IDENTITY_NAME, END_MARK_NAME, SNAPSHOT_NAME, SNAPSHOT_NAME))):
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)


Damage = Callable[[Files, Sequence[Entry], random.Random], None]
"""Changes the files, given the entries that their log has."""

BAD_BYTES: Final[tuple[Damage, ...]] = (_flip_anywhere, _flip_in_entry)
"""The kinds that change one byte of the log."""
DAMAGES: Final = (*BAD_BYTES, _flip_in_entry, _overwrite_sectors, _truncate, _remove, _flip_in_other_file)
