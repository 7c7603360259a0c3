# SPDX-License-Identifier: Apache-2.0
"""The crash search: recovers and checks the crash states of each prefix of each workload.

States with identical files are opened again only where the allowed results differ. Recovery itself writes, so
crashes during recovery are searched too, recursively to a fixed depth. A state's name gives its origin (seed,
life, prefix, number; for a crash during recovery, a slash and the same again) and is enough to rebuild it:
`python -m tests.replicas.storage.crashes --replay NAME`.
"""

import contextlib
import hashlib
import random
from collections import Counter
from dataclasses import dataclass, field
from types import ModuleType
from typing import Final, NamedTuple

from replicas.paxos.values import Ballot, Entry, Promised
from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.crash_model import Unsynced
from tests.replicas.storage.crashes.oracle import Allowed, Outcome, brief
from tests.replicas.storage.crashes.package_copy import SEGMENT_BYTES
from tests.replicas.storage.crashes.recorder import CHANGES, Files, Op, RecordingDisk
from tests.replicas.storage.crashes.workload import Workload
from tests.replicas.storage.harness import INCARNATION

__all__ = ["Failure", "Search", "opened"]

DEPTH_MAX: Final = 3
"""The depth of crashes during recovery. Deeper ones only lead to states that were already seen."""

TORN_SHARE: Final = 0.01
"""The default fraction of the cuts inside a sector to try. There are two for each byte written."""

REPAIR_EVERY: Final = 16
"""Recovery is crashed for one in this many torn states and states found during recovery, and for all other states."""

GO_ON_EVERY: Final = 16
"""The log is extended for one in this many states that need no repair, and for all other states."""

LATER: Final = Ballot(1000, 1)


class Failure(NamedTuple):
    """A state that storage handled wrongly, its name, and the number of distinct states tried before it."""

    name: str
    violation: str
    outcome: str
    states: int

    def __str__(self) -> str:
        return f"state {self.name}: {self.outcome}\n  {self.violation}"


class Enough(Exception):
    """The requested number of states has been tried."""


@dataclass
class Search:
    """`counts` has the distinct states by origin. The search stops at the first failure, or when it has
    tried enough.
    """

    package: ModuleType
    states: int
    torn_share: float = TORN_SHARE
    broad: bool = False
    """Tries only whole sectors and no crashes during recovery, to cover more workloads in the same time."""
    counts: Counter[str] = field(default_factory=Counter)
    workloads: int = 0
    openings: int = 0
    failure: Failure | None = None
    known: set[bytes] = field(default_factory=set)
    """The digests of all states so far. Several searches may share them, so that no state counts twice."""
    _repaired: set[bytes] = field(default_factory=set)
    _judged: set[tuple[bytes, object]] = field(default_factory=set)

    def run(self, seed: int) -> Failure | None:
        """Searches the workloads from this seed on, until enough states have been tried."""
        with contextlib.suppress(Enough):
            while self.failure is None:
                self.workload(seed)
                seed += 1
        return self.failure

    def workload(self, seed: int) -> None:
        self._judged.clear()
        self.workloads += 1
        workload = Workload(self.package, seed)
        for number, life in enumerate(workload.lives):
            unsynced = Unsynced(life.base)
            allowed = Allowed(life.allowed(0))
            for prefix in range(len(life.ops) + 1):
                if prefix:
                    unsynced.apply(prefix - 1, life.ops[prefix - 1])
                following = Allowed(life.allowed(prefix + 1))
                if _is_worth_it(life.ops, prefix) or following.key != allowed.key:
                    self._moment(unsynced, allowed, f"{seed}:{number}:{prefix}", 0)
                allowed = following
                if self.failure is not None:
                    return
        if workload.ended_by is not None:
            self._fail(f"{seed}", "the run that was recorded ended in an error", repr(workload.ended_by))

    @property
    def distinct(self) -> int:
        return len(self.known)

    def _moment(self, unsynced: Unsynced, allowed: Allowed, name: str, depth: int) -> None:
        """Tries the crash states of one point in a workload."""
        kind = "repair, " if depth else ""
        rng = random.Random(name)
        for number, state in enumerate(states.untorn(unsynced, rng, states.FEW if depth else None)):
            self._state(state.files, allowed, f"{name}:{number}", kind + "whole sectors", depth)
        if not self.broad and depth < 2 and allowed.untorn and any(atom.op.kind == "write" for atom in unsynced.atoms):
            not_lawful = allowed.torn()
            cuts, fills = (self.torn_share, 1.0) if not depth else (self.torn_share / 10, 0.03)
            for number, state in states.torn(unsynced, random.Random(name), cuts, fills):
                self._state(state.files, not_lawful, f"{name}:t{number}", kind + "torn sectors", depth)

    def _state(self, files: Files, allowed: Allowed, name: str, kind: str, depth: int) -> None:
        digest = digest_of(files)
        if (digest, allowed.key) in self._judged or self.failure is not None:
            return
        self._judged.add((digest, allowed.key))
        if digest not in self.known:
            if len(self.known) >= self.states:
                raise Enough
            self.known.add(digest)
            self.counts[kind] += 1
        disk, outcome, storage = opened(self.package, files)
        self.openings += 1
        violation = outcome if isinstance(outcome, str) else allowed.violation(outcome)
        if violation is not None or isinstance(outcome, str):
            self._fail(name, str(violation), outcome if isinstance(outcome, str) else brief(outcome))
            return
        if outcome.told is not None:
            if disk.files() != files and storage is not None and _damages(files, disk.files()):
                self._fail(name, "it changed files although it refused or found rot", brief(outcome))
            return
        repairs = _is_repairing(disk, files)
        deepest = DEPTH_MAX if allowed.untorn else 1  # one torn sector is enough, so later crashes keep sectors whole
        often = 1 if allowed.untorn and not depth else REPAIR_EVERY
        if repairs and not self.broad and depth < deepest and digest[0] % often == 0 and digest not in self._repaired:
            self._repaired.add(digest)
            self._repairing(list(disk.ops), files, allowed.said(outcome), name, depth)
        if (repairs and allowed.untorn) or self.openings % GO_ON_EVERY == 0:
            self._goes_on(disk, storage, outcome, name)

    def _repairing(self, ops: list[Op], files: Files, allowed: Allowed, name: str, depth: int) -> None:
        """Crashes at each point of the recovery, and checks that the next recovery gives an allowed result."""
        unsynced = Unsynced(files)
        for prefix, op in enumerate(ops, 1):
            unsynced.apply(prefix - 1, op)
            if _is_worth_it(ops, prefix):
                self._moment(unsynced, allowed, f"{name}/{prefix}", depth + 1)

    def _goes_on(self, disk: RecordingDisk, storage: object, outcome: Outcome, name: str) -> None:
        """Checks that the recovered log can be extended durably."""
        try:
            after = go_on(storage, outcome)
        except Exception as error:
            self._fail(name, "it cannot go on", repr(error))
            return
        unsynced = Unsynced(disk.base)
        for index, op in enumerate(disk.ops):
            unsynced.apply(index, op)
        strict = unsynced.after((0,) * len(unsynced.atoms))
        _, again, _ = opened(self.package, strict)
        if isinstance(again, str) or again._replace(chosen=0) != after._replace(chosen=0):
            said = again if isinstance(again, str) else brief(again)
            self._fail(name, f"it went on to {brief(after)}, and then lost its power", said)

    def _fail(self, name: str, violation: str, outcome: str) -> None:
        if self.failure is None:
            self.failure = Failure(name, violation, outcome, len(self.known))


def opened(package: ModuleType, files: Files) -> tuple[RecordingDisk, Outcome | str, object]:
    """Opens a directory. A string instead of an outcome is an error that storage must never raise."""
    disk = RecordingDisk(files)
    try:
        storage = package.Storage.open(disk, segment_bytes=SEGMENT_BYTES)
    except package.StorageRefused as refusal:
        return disk, Outcome(refused=str(refusal)), None
    except Exception as error:
        return disk, f"opening raised {error!r}", None
    try:
        return disk, Outcome.of(storage), storage
    except AssertionError as error:
        return disk, f"what was recovered contradicts itself {error}", storage


def go_on(storage: object, outcome: Outcome) -> Outcome:
    """Formats the directory if needed, accepts the next slot under a higher promise, and returns the expected state."""
    view = outcome.view
    if view.identity is None:
        storage.format(INCARNATION)  # type: ignore[attr-defined]
        view = view._replace(identity=storage.identity)  # type: ignore[attr-defined]
    floor = view.snapshot[0] if view.snapshot is not None else 0
    last = max(outcome.doubtful, default=floor)
    entry = Entry(max(last, *(told.slot for told in view.entries), floor) + 1, LATER, 1, b"after the crash" * 50)
    storage.sync([Promised(LATER), entry])  # type: ignore[attr-defined]  # type: ignore[attr-defined]
    entries = view.entries
    if not outcome.doubtful:
        return outcome._replace(view=view._replace(promised=LATER, entries=(*entries, entry)))
    known = {told.slot: told for told in (*entries, entry)}
    blank = [known.get(slot, Entry(slot, Ballot(0, 0), 0, b"")) for slot in range(floor + 1, entry.slot + 1)]
    return outcome._replace(view=view._replace(promised=LATER, entries=tuple(blank)))


def digest_of(files: Files) -> bytes:
    """The digest of a state. Digests of file contents are cached, since states share them."""
    parts = []
    for name in sorted(files):
        data = files[name]
        part = _digests.get(data)
        if part is None:
            if len(_digests) > 5000:
                _digests.clear()
            part = _digests[data] = hashlib.blake2b(data, digest_size=16).digest()
        parts += name.encode(), part
    return hashlib.blake2b(b"".join(parts), digest_size=16).digest()


_digests: Final[dict[bytes, bytes]] = {}


def _is_worth_it(ops: list[Op], prefix: int) -> bool:
    """Whether this point has crash states that the next point does not have."""
    return prefix == len(ops) or ops[prefix].kind not in CHANGES or ops[prefix].failed


def _is_repairing(disk: RecordingDisk, files: Files) -> bool:
    """Whether opening did more than rewrite existing data."""
    return any(
        op.kind in ("create", "truncate", "rename", "remove")
        or (op.kind == "write" and files.get(op.name, b"")[op.offset : op.offset + len(op.data)] != op.data)
        for op in disk.ops
    )


def _damages(before: Files, after: Files) -> bool:
    """Whether any file other than a temporary one has changed."""
    asides = ("identity.new", "log.next", "snapshot.new", "snapshot.received")
    return {n: d for n, d in before.items() if n not in asides} != {n: d for n, d in after.items() if n not in asides}
