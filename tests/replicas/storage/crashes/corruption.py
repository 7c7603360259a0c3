# SPDX-License-Identifier: Apache-2.0
"""Corruption at rest: damages every byte, sector and file of a fully synced directory in the common ways.

Each corruption must be reported (as corruption or a refusal, in a message naming the file), or make slots
doubtful if it is in the newest batch, or change nothing if it is in unused bytes. A rollback of all files cannot be
detected from one disk. Without the end mark, neither can two more cases: a zeroed sector in the newest batch looks
like an unfinished write, and a newest segment that is missing or truncated after a batch looks as if the rest was
never written. An unacknowledged batch lost in a power cut may reappear in its place, as if it had survived. A
missing snapshot is reported whenever the log does not hold everything from the first slot on.
"""

import random
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from types import ModuleType
from typing import Final, NamedTuple

from replicas.paxos.values import Ballot, Entry, Promised
from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR
from tests.replicas.storage.crashes.oracle import Outcome, brief
from tests.replicas.storage.crashes.package_copy import SEGMENT_BYTES
from tests.replicas.storage.crashes.recorder import Files, RecordingDisk
from tests.replicas.storage.crashes.search import opened
from tests.replicas.storage.crashes.workload import Workload

__all__ = ["Damaged", "RotSearch", "bare", "synced_directory", "unmarked"]

ONE_BIT: Final = "one bit"
ALL_BITS: Final = "all bits"
LOG: Final = re.compile(r"log-\d{10}")
GO_ON_EVERY: Final = 5
"""For one in this many corruptions that leave doubtful slots, the slots are written again, as consensus would."""

NAMES_A_FILE: Final = re.compile(
    r"log-\d{10}|identity|snapshot|its log is gone|has format version|slot \d+ is missing from its log"
)


class Damaged(NamedTuple):
    """One corruption: its kind, the affected bytes of which file, and the resulting contents."""

    what: str
    name: str
    start: int
    end: int
    files: Files

    def __str__(self) -> str:
        return f"{self.what}: {self.name} [{self.start}:{self.end}]"


def synced_directory(package: ModuleType, seed: int, *, segments: int = 3) -> tuple[Workload, Files]:
    """The first workload from this seed on that ends with a snapshot, an identity and that many segments, and its
    files.
    """
    while True:
        workload, files, used = _left_by(package, seed)
        if used >= segments and "snapshot" in files and _end_of_log(package, files)[2]:
            return workload, files
        seed += 1


def bare(package: ModuleType, seed: int) -> Files:
    """The first workload from this seed on whose log ends up without entries, and its files. Without its snapshot, it
    would look like a replica that has only made a promise.
    """
    while True:
        _, files, _ = _left_by(package, seed)
        if "snapshot" in files and "log-0000000001" not in files:
            disk = RecordingDisk(files)
            if not package.store.read_log(disk, package.store.segment_indexes(disk.names()), 0).entries:
                return files
        seed += 1


def unmarked(files: Files) -> Files:
    """The files without the end mark, which would hide a fault in the other checks of the log's end."""
    return {name: data for name, data in files.items() if name != END_MARK_NAME}


def _left_by(package: ModuleType, seed: int) -> tuple[Workload, Files, int]:
    """A workload, the files that it leaves, and the number of its non-empty segments."""
    workload = Workload(package, seed)
    life = workload.lives[-1]
    unsynced = life.unsynced(len(life.ops))
    files = unsynced.after((0,) * len(unsynced.atoms))
    return workload, files, sum(bool(LOG.fullmatch(name)) and bool(files[name].strip(b"\0")) for name in files)


@dataclass
class RotSearch:
    """`told` counts the outcomes by kind of corruption, and `problems` lists those that storage handled wrongly."""

    package: ModuleType
    files: Files
    told: Counter[tuple[str, str]] = field(default_factory=Counter)
    problems: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.truth = self._opened(self.files)
        self.newest = _end_of_log(self.package, self.files)
        name, start, _ = self.newest
        data, self.earlier = self.files[name], list[Outcome]()
        for at in (start, *(end for end in range(0, start, SECTOR))):
            without = self.files | {name: data[:at] + bytes(len(data) - at)}
            _, outcome, _ = opened(self.package, without)
            if isinstance(outcome, Outcome) and outcome.told is None:
                self.earlier.append(outcome._replace(chosen=0))

    def _opened(self, files: Files) -> Outcome:
        _, outcome, _ = opened(self.package, files)
        assert isinstance(outcome, Outcome), outcome
        assert outcome.told is None, outcome.told
        return outcome

    def all(self, damages: Iterator[Damaged]) -> None:
        for damage in damages:
            self.one(damage)

    def one(self, damage: Damaged) -> None:
        if damage.files == self.files:
            return
        disk, outcome, _ = opened(self.package, damage.files)
        if isinstance(outcome, str):
            self._problem(damage, outcome)
            return
        result, violation = self._judged(damage, outcome)
        if violation is None and result in ("saved", "doubtful", "as if never written"):
            _, again, _ = opened(self.package, disk.files())
            violation = None if again == outcome else f"after repair, opening it again gives: {again}"
        self.told[damage.what, result] += 1
        if violation is None and result == "doubtful" and self.told[damage.what, result] % GO_ON_EVERY == 1:
            violation = self._goes_on(disk.files(), outcome)
        if violation is not None:
            self._problem(damage, f"{brief(outcome)}\n  {violation}")

    def _goes_on(self, files: Files, outcome: Outcome) -> str | None:
        """Writes the doubtful slots again, and checks that none stays doubtful and nothing else has changed."""
        disk = RecordingDisk(files)
        storage = self.package.Storage.open(disk, segment_bytes=SEGMENT_BYTES)
        ballot = Ballot(outcome.view.promised.round + 1, 1)
        written = {slot: Entry(slot, ballot, 1, b"again") for slot in sorted(outcome.doubtful)}
        storage.sync([Promised(ballot), *written.values()])
        storage.close()
        _, again, _ = opened(self.package, disk.files())
        if not isinstance(again, Outcome) or again.doubtful:
            return f"written again and opened, it says: {again}"
        wanted = {entry.slot: entry for entry in outcome.view.entries} | written
        found = {entry.slot: entry for entry in again.view.entries}
        return None if found == wanted else f"written again and opened, it holds: {brief(again)}"

    @property
    def count(self) -> int:
        return sum(self.told.values())

    def _judged(self, damage: Damaged, outcome: Outcome) -> tuple[str, str | None]:
        if outcome.told is not None:
            return "told", None if NAMES_A_FILE.search(outcome.told) else "the message names no file"
        name, start, end = self.newest
        in_newest = damage.name == name and damage.start < end and damage.end > start
        without_chosen = outcome._replace(chosen=0)
        if without_chosen == self.truth._replace(chosen=0):
            if in_newest:
                return "saved", None  # each record has its own checksum, and is rewritten
            return "harmless", "the damaged bytes count, and nothing is said" if self._is_used(damage) else None
        if in_newest and without_chosen in self._as_if_never_written(damage):
            return "as if never written", None
        if in_newest:
            return "doubtful", self._doubt(outcome)
        if damage.what == "stale" and (damage.name, damage.start) == (name, end) and self._adds(outcome):
            return "as if it had survived", None
        if damage.what == "gone" and damage.name == "snapshot" and self._holds_all(outcome):
            return "harmless", None
        return "changed", "what was acknowledged is changed or lost, and nothing is said"

    def _as_if_never_written(self, damage: Damaged) -> list[Outcome]:
        """The outcomes allowed if a corruption makes the newest batch look wholly or partly unwritten."""
        if END_MARK_NAME in self.files:
            return []
        if damage.what in ("gone", "cut short"):
            return self.earlier
        return self.earlier[:1] if damage.what == "stale" or _is_zeroed(damage) else []

    def _adds(self, outcome: Outcome) -> bool:
        """Whether an unacknowledged batch that a power cut lost has reappeared after the newest one. That is harmless,
        because its chain fits and nothing is lost.
        """
        known = {entry.slot: entry for entry in self.truth.view.entries}
        found = {entry.slot: entry for entry in outcome.view.entries}
        same = (outcome.view.identity, outcome.view.snapshot) == (self.truth.view.identity, self.truth.view.snapshot)
        kept = all(slot in found and found[slot].ballot >= known[slot].ballot for slot in known)
        return same and kept and outcome.view.promised >= self.truth.view.promised and not outcome.doubtful

    def _holds_all(self, outcome: Outcome) -> bool:
        """Whether the log alone, without the snapshot, has all entries from the first slot on, and the promise."""
        first = [entry.slot for entry in outcome.view.entries[:1]]
        last = outcome.view.entries[len(outcome.view.entries) - len(self.truth.view.entries) :]
        return first == [1] and last == self.truth.view.entries and outcome.view.promised == self.truth.view.promised

    def _doubt(self, outcome: Outcome) -> str | None:
        if not outcome.doubtful:
            return "what was acknowledged is changed or lost, and nothing is said"
        if outcome.view[:3] != self.truth.view[:3]:
            return "more than slots is lost, and only slots are doubted"
        truth = {entry.slot: entry for entry in self.truth.view.entries}
        found = {entry.slot: entry for entry in outcome.view.entries}
        wrong = [slot for slot in truth.keys() | found.keys() if truth.get(slot) != found.get(slot)]
        wrong = [slot for slot in wrong if slot not in outcome.doubtful]
        return f"slots {sorted(wrong)} are changed or lost, and not doubted" if wrong else None

    def _is_used(self, damage: Damaged) -> bool:
        """Whether these bytes hold stored data."""
        if damage.name in ("identity", "snapshot"):
            return True
        if not LOG.fullmatch(damage.name):
            return False
        if damage.what == "gone" and damage.name == min(name for name in self.files if LOG.fullmatch(name)):
            return False  # nothing was missed, so the snapshot covered the whole segment
        return damage.start < _used(self.package, self.files[damage.name])

    def _problem(self, damage: Damaged, what: str) -> None:
        self.problems.append(f"{damage}\n  {what}")


# --- the corruptions --------------------------------------------------------------------------------------------------


def flips(files: Files, patterns: tuple[str, ...] = (ONE_BIT, ALL_BITS), every: int = 1) -> Iterator[Damaged]:
    """Flips bits in each byte of each file."""
    for name, data in sorted(files.items()):
        for offset in range(0, len(data), every):
            for pattern in patterns:
                mask = 1 << (offset * 5 % 8) if pattern == ONE_BIT else 0xFF
                changed = data[:offset] + bytes([data[offset] ^ mask]) + data[offset + 1 :]
                yield Damaged(pattern, name, offset, offset + 1, files | {name: changed})


def sectors(workload: Workload, files: Files, rng: random.Random, misdirected: int = 12) -> Iterator[Damaged]:
    """Replaces each sector by zeros, by another sector, and by its own earlier contents."""
    places = [(name, at) for name, data in sorted(files.items()) for at in range(0, len(data), SECTOR)]
    former = _former_sectors(workload)
    for name, at in places:
        data = files[name]
        end = min(at + SECTOR, len(data))
        yield _sector("zeroed", files, name, at, bytes(end - at))
        yield _sector("garbage", files, name, at, rng.randbytes(end - at))
        others = [place for place in places if place != (name, at)]
        for other, position in rng.sample(others, min(misdirected, len(others))):
            sector = files[other][position : position + SECTOR]
            yield _sector("misdirected", files, name, at, sector[: end - at].ljust(end - at, b"\0"))
        for stale in sorted(former.get((name, at), ())):
            yield _sector("stale", files, name, at, stale[: end - at].ljust(end - at, b"\0"))


def wholes(files: Files) -> Iterator[Damaged]:
    """Removes, empties, truncates at each sector, and swaps each file."""
    for name, data in sorted(files.items()):
        yield Damaged("gone", name, 0, len(data), {other: files[other] for other in files if other != name})
        for at in range(0, len(data), SECTOR):
            yield Damaged("cut short", name, at, len(data), files | {name: data[:at]})
        for other in sorted(files):
            if LOG.fullmatch(name) and LOG.fullmatch(other) and other > name:
                yield Damaged("exchanged", name, 0, len(data), files | {name: files[other], other: data})


def _sector(what: str, files: Files, name: str, at: int, sector: bytes) -> Damaged:
    data = files[name]
    return Damaged(what, name, at, at + len(sector), files | {name: data[:at] + sector + data[at + len(sector) :]})


def _former_sectors(workload: Workload) -> dict[tuple[str, int], set[bytes]]:
    former: dict[tuple[str, int], set[bytes]] = {}
    for life in workload.lives:
        for op in life.ops:
            if op.kind == "write" and op.offset % SECTOR == 0:
                for at in range(0, len(op.data), SECTOR):
                    former.setdefault((op.name, op.offset + at), set()).add(op.data[at : at + SECTOR])
    return former


def _is_zeroed(damage: Damaged) -> bool:
    data = damage.files[damage.name]
    return any(
        not data[at : at + SECTOR].strip(b"\0") for at in range(damage.start // SECTOR * SECTOR, damage.end, SECTOR)
    )


def _used(package: ModuleType, data: bytes) -> int:
    position = 0
    batches = package.store.read_log.__globals__["batches"]
    while (batch := batches.read(data, position)) is not None:
        position += batch.header.sectors * SECTOR
    return position


def _end_of_log(package: ModuleType, files: Files) -> tuple[str, int, int]:
    """The file, start and end of the newest batch."""
    batches = package.store.read_log.__globals__["batches"]
    newest, place = 0, ("", 0, 0)
    for name in sorted(name for name in files if LOG.fullmatch(name)):
        position = 0
        while (batch := batches.read(files[name], position)) is not None:
            end = position + batch.header.sectors * SECTOR
            if batch.header.number >= newest:
                newest, place = batch.header.number, (name, position, end)
            position = end
    return place
