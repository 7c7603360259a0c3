# SPDX-License-Identifier: Apache-2.0
"""Mutants of the storage package, each of which the searches must detect.

Each is a bug that a real storage engine has shipped with. `hunt` runs the searches against a mutant until one
fails, and reports how many states that took.
"""

import random
from types import ModuleType
from typing import Final, NamedTuple

from replicas.storage.end_mark import END_MARK_NAME
from tests.replicas.storage.crashes import corruption, disk_errors
from tests.replicas.storage.crashes.package_copy import Edit, load
from tests.replicas.storage.crashes.search import Search

__all__ = ["MUTANTS", "Caught", "Mutant", "hunt"]

STATES_MAX: Final = 20_000
"""A mutant counts as missed after this many states."""

SEED: Final = 3
"""The first seed of a search."""

BARE_SEED: Final = 332
"""The first seed of the search for a directory whose log holds only promises, from which whole files are removed."""

SEEDS: Final = {
    "segments are dropped before the snapshot is in place": 1,
    "segments are dropped together, with no sync between": 2,
    "opening does not make the names durable that it found": 1,
    "opening does not make the batch durable that it found": 5,
    "the promise of a snapshot is forgotten": 5,
    "a snapshot that was damaged on its way is taken": 10,
    "a received snapshot's promise hides that of the one before": 14,
    "an older snapshot replaces a newer one": 2,
    "a segment's last slot is that of its last batch": 47,
    "a segment's last slot is that of its last batch, when it is read again": 238,
    "the last segment is dropped, too": 1,
    "a doubtful slot counts as chosen": 16,
}
"""Other first seeds for mutants that only some workloads detect, to keep CI fast."""


class Mutant(NamedTuple):
    """One injected bug. `by` names the search that should detect it."""

    name: str
    by: str
    edits: tuple[Edit, ...]


class Caught(NamedTuple):
    """How a mutant was detected."""

    name: str
    by: str
    states: int
    how: str


def _mutant(name: str, by: str, *edits: tuple[str, str, str]) -> Mutant:
    return Mutant(name, by, tuple(Edit(*edit) for edit in edits))


MUTANTS: Final = (
    _mutant(
        "a batch is acknowledged without a sync",
        "crashes",
        ("WriteAheadLog.write", "confuses", "write_durable with write"),
    ),
    _mutant(
        "a batch is synced before it is written",
        "crashes",
        (
            "WriteAheadLog.write",
            "replaces",
            "write_durable: self._file.sync(); self._file.write(self._position, batch)",
        ),
    ),
    _mutant(
        "a segment is named before its zeros are synced", "crashes", ("SegmentMaker.zero_slice", "skips", "file sync")
    ),
    _mutant("a segment's name is not synced", "crashes", ("SegmentMaker.zero_slice", "skips", "disk sync")),
    _mutant("the identity is renamed before it is synced", "crashes", ("write_identity", "skips", "aside sync")),
    _mutant("the identity's name is not synced", "crashes", ("write_identity", "skips", "disk sync")),
    _mutant(
        "a snapshot is renamed before it is synced", "crashes", ("SnapshotFileWriter.finish_in_steps", "skips", "sync")
    ),
    _mutant("a snapshot's name is not synced", "crashes", ("Snapshots.rename_and_open", "skips", "sync")),
    _mutant(
        "segments are dropped before the snapshot is in place",
        "crashes",
        (
            "SnapshotFileWriter.finish_in_steps",
            "replaces",
            (
                "put_in_place: yield from self._snapshots.clean_up(header); "
                "self._snapshots.put_in_place(self._aside, header, self._crcs)"
            ),
        ),
    ),
    _mutant(
        "segments are dropped together, with no sync between", "crashes", ("WriteAheadLog.drop_oldest", "skips", "sync")
    ),
    _mutant(
        "a segment is dropped that holds more than the snapshot",
        "crashes",
        ("WriteAheadLog.drop_oldest", "false", "last_slot"),
    ),
    _mutant("opening does not make the names durable that it found", "crashes", ("Storage.recover", "skips", "sync")),
    _mutant("opening does not make the batch durable that it found", "crashes", ("repair", "skips", "write_durable")),
    _mutant(
        "repair drops the newest whole batch",
        "crashes",
        ("repair", "replaces", "zero_from: _zero_from(file, state.last_batch.position if state.last_batch else 0)"),
    ),
    _mutant("repair leaves the torn tail", "crashes", ("repair", "skips", "zero_from")),
    _mutant("repair does not sync its zeros", "crashes", ("zero_from", "skips", "sync")),
    _mutant("repair removes the segment that it stands in", "crashes", ("remove_after", "true", "later index")),
    _mutant("repair takes a segment for new that holds something", "crashes", ("maker_after", "false", "strip")),
    _mutant(
        "repair zeroes only where the torn tail begins",
        "crashes",
        ("zero_from", "replaces", "written_sectors: sectors = batches.written_sectors(data)[:1]"),
    ),
    _mutant(
        "the identity is written over itself",
        "crashes",
        ("write_identity", "confuses", "IDENTITY_ASIDE with IDENTITY_NAME"),
    ),
    _mutant(
        "a received snapshot's promise hides that of the one before",
        "crashes",
        ("Storage.receive_snapshot", "false", "former"),
    ),
    _mutant(
        "an older snapshot replaces a newer one",
        "crashes",
        ("SnapshotFileWriter.finish_in_steps", "false", "current slot"),
    ),
    _mutant(
        "a segment's last slot is that of its last batch",
        "crashes",
        ("WriteAheadLog.write", "replaces", "last_slot: segment.last_slot = last"),
    ),
    _mutant(
        "a segment's last slot is that of its last batch, when it is read again",
        "crashes",
        ("Reader.read_segment", "replaces", "last_slot: segment.last_slot = header.last"),
    ),
    _mutant("the last segment is dropped, too", "crashes", ("WriteAheadLog.drop_oldest", "false", "len")),
    _mutant(
        "a doubtful slot counts as chosen",
        "rot",
        ("durable_state", "replaces", "min: chosen = min(state.chosen, entries[-1].slot if entries else floor)"),
    ),
    _mutant("a slot that was written again stays doubtful", "rot", ("LogState.apply", "skips", "discard")),
    _mutant("a snapshot that is gone is not missed", "rot", ("find_gap", "false", "FIRST_INDEX")),
    _mutant(
        "repair drops what can be saved of a doubtful batch",
        "rot",
        ("replace_doubtful", "replaces", "encode_entry: intact = []"),
    ),
    _mutant("a torn tail is taken for rot", "crashes", ("classify", "confuses", "TORN with ROT")),
    _mutant(
        "the promise of older batches is forgotten",
        "crashes",
        (
            "WriteAheadLog.write",
            "replaces",
            (
                "encode: batch, chain = batches.encode(body, sector_count, number=self._number + 1, "
                "segment=segment.index, "
                "promised=(0, 0) if body else self._promised, chosen=self._chosen, first=first, last=last, "
                "previous=self._chain, owner=self._owner)"
            ),
        ),
        ("LogState.apply", "replaces", "promised: self.promised = batch.header.promised"),
    ),
    _mutant("the promise of a snapshot is forgotten", "crashes", ("durable_state", "false", "header")),
    _mutant(
        "a snapshot that was damaged on its way is taken",
        "crashes",
        ("SnapshotFileWriter.finish_in_steps", "false", "received"),
    ),
    _mutant(
        "rot is taken for a torn tail",
        "rot",
        ("was_durable", "returns", "False"),
        ("classify", "confuses", "ROT with TORN"),
    ),
    _mutant("a doubtful batch is taken for a torn one", "rot", ("classify", "confuses", "DOUBTFUL with TORN")),
    _mutant(
        "a batch's checksum is not checked", "rot", ("read", "false", "chain"), ("read", "false", "stream HEADER_BYTES")
    ),
    _mutant("a batch's header is not checked", "rot", ("parse", "false", "crc32"), ("read", "false", "chain")),
    _mutant(
        "a record's checksum and length are not checked",
        "rot",
        ("decode_all", "false", "end"),
        ("decode_all", "false", "crc32"),
    ),
    _mutant("a batch of another place or life is accepted", "rot", ("Reader.next_batch_at", "true", "expected")),
    _mutant("a snapshot's contents are not checked", "rot", ("Snapshots.load", "false", "digest")),
    _mutant("a snapshot's header is not checked", "rot", ("read_header", "false", "crc32")),
    _mutant("the identity is not checked", "rot", ("read_identity", "false", "crc32")),
    _mutant("the end mark is not written", "lost end", ("WriteAheadLog.write", "skips", "advance")),
    _mutant("the end mark is not read", "lost end", ("LogEnd.is_beyond", "returns", "False")),
    _mutant(
        "the end mark lags by a batch",
        "lost end",
        ("WriteAheadLog.write", "replaces", "advance: self.end_mark.advance(self._number - 1, self._last, segment)"),
    ),
    _mutant("a member's lost end is taken for a copy", "lost end", ("LogEnd.may_be_of_a_copy", "false", "has_peers")),
    _mutant(
        "the end mark is written before its batch",
        "crashes",
        (
            "WriteAheadLog.write",
            "replaces",
            (
                "write_durable: self.end_mark.advance(self._number + 1, self._last, segment); "
                "self._file.write_durable(self._position, batch)"
            ),
        ),
    ),
    _mutant("after a failed sync it goes on", "failing", ("Fuse.blow", "skips", "self reason")),
    _mutant(
        "a failed sync is tried again",
        "failing",
        (
            "WriteAheadLog.write",
            "replaces",
            "write_durable: try: self._file.write_durable(self._position, batch)\nexcept OSError: self._file.sync()",
        ),
    ),
)


def hunt(mutant: Mutant) -> Caught | None:
    """Runs the search that should detect the mutant. Returns None if it does not."""
    package = load(f"mutant_{MUTANTS.index(mutant)}", mutant.edits)
    if mutant.by == "crashes":
        tried = 0
        for broad in (True, False):
            search = Search(package, STATES_MAX, broad=broad)
            found = search.run(SEEDS.get(mutant.name, SEED))
            tried += search.distinct
            if found is not None:
                return Caught(mutant.name, mutant.by, tried, found.violation.splitlines()[0])
        return None
    if mutant.by == "lost end":
        return _hunt_lost_end(mutant, package)
    if mutant.by == "rot":
        return _hunt_rot(mutant, package)
    problems, tried = disk_errors.every_failure(package, SEED)
    return Caught(mutant.name, mutant.by, tried, problems[0].splitlines()[-1]) if problems else None


def _hunt_lost_end(mutant: Mutant, package: ModuleType) -> Caught | None:
    workload, files = corruption.synced_directory(package, SEED)
    files.setdefault(END_MARK_NAME, b"")  # so that the search allows no loss, even if the mutant has written no mark
    search = corruption.RotSearch(package, files)
    search.all(corruption.sectors(workload, files, random.Random(SEED), misdirected=0))
    if not search.problems:
        return None
    return Caught(mutant.name, mutant.by, search.count, search.problems[0].splitlines()[-1].strip())


def _hunt_rot(mutant: Mutant, package: object) -> Caught | None:
    search = corruption.RotSearch(package, corruption.unmarked(corruption.bare(load("small"), BARE_SEED)))  # type: ignore[arg-type]
    search.all(corruption.wholes(search.files))
    tried = search.count
    if search.problems:
        return Caught(mutant.name, mutant.by, tried, search.problems[0].splitlines()[-1].strip())
    first = SEEDS.get(mutant.name, SEED)
    for seed in range(first, first + 3):
        workload, files = corruption.synced_directory(
            load("small"), seed
        )  # the directory is written by the unmodified package, and read by the mutant
        files = corruption.unmarked(files)
        search = corruption.RotSearch(package, files)  # type: ignore[arg-type]
        # The log's owner gives a changed incarnation away, so only the identity's other bytes need its checksum.
        few = [
            *corruption.flips(files, (corruption.ONE_BIT,), every=37),
            *(flip for flip in corruption.flips(files, (corruption.ONE_BIT,)) if flip.name == "identity"),
        ]
        for damages in (corruption.sectors(workload, files, random.Random(seed), 4), corruption.wholes(files), few):
            for damage in damages:
                search.one(damage)
                if search.problems:
                    how = search.problems[0].splitlines()[-1].strip()
                    return Caught(mutant.name, mutant.by, tried + search.count, f"{damage.what}: {how}")
        tried += search.count
    return None
