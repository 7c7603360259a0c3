# SPDX-License-Identifier: Apache-2.0
"""The recorded workload: a seeded run that uses every storage operation.

For each point it also records what recovery may return: everything acknowledged, plus any of the steps in
progress, each atomically. A workload spans several process lifetimes: after a power cut the next starts from what
survived, after kill -9 from everything written. Other threads' work is simulated in the middle of syncs, so that
batches, snapshot slices and slices of the next segment are unsynced at the same time.
"""

import errno
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from types import ModuleType
from typing import Any, Final

from replicas.paxos.values import Ballot, ChosenTo, Entry, Promised, Record
from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.crash_model import Unsynced
from tests.replicas.storage.crashes.oracle import Outcome, brief, chain_at
from tests.replicas.storage.crashes.package_copy import SEGMENT_BYTES
from tests.replicas.storage.crashes.recorder import Files, Killed, Op, RecordingDisk
from tests.replicas.storage.harness import CONFIGURATION, INCARNATION, Identity, Model

__all__ = ["Life", "Transition", "Workload"]

Transition = Callable[[Model], Model]

SIZES: Final = (0, 10, 10, 60, 100, 250, 700, 1100, 2600, 5000)
"""The sizes of values and snapshots: within a sector, over several, and larger than a segment."""


@dataclass
class Life:
    """The recording of one process: its operations from `base` on. `marks` give the allowed states at each point."""

    base: Files
    ops: list[Op]
    marks: list[tuple[int, tuple[Model, ...]]] = field(default_factory=list)

    def allowed(self, prefix: int) -> tuple[Model, ...]:
        """The states allowed after a crash once `prefix` operations have begun. If several marks have no operation
        between them, the strictest applies.
        """
        here = [models for at, models in self.marks if at == prefix]
        if not here:
            here = [next(models for at, models in reversed(self.marks) if at < prefix)]
        return min(here, key=len)

    def unsynced(self, prefix: int) -> Unsynced:
        unsynced = Unsynced(self.base)
        for index, op in enumerate(self.ops[:prefix]):
            unsynced.apply(index, op)
        return unsynced


class Workload:
    """A workload on `package`, the storage package or a copy of it. `lives` has its recordings. With `fail_at`, the
    disk fails at that operation of the first process, and the workload ends there.
    """

    def __init__(
        self,
        package: ModuleType,
        seed: int,
        steps: int = 24,
        *,
        only_one_life: bool = False,
        fail_at: int | None = None,
        fail_with: int = errno.EIO,
    ) -> None:
        self.package = package
        self.rng = random.Random(seed)
        self.lives: list[Life] = []
        self.model = Model()
        self._under_way: list[Transition] = []
        self._cutting: tuple[Any, bytes, Transition, int] | None = None
        self._finishing = False
        self._only_one_life = only_one_life
        self.was_opening = False
        self.ended_by: Exception | None = None
        self._begin_life({})
        self.disk.fail_at, self.disk.fail_with = fail_at, fail_with
        try:
            self.open()
            for _ in range(steps):
                self._next()
        except Exception as error:
            self.ended_by = error

    # --- allowed states -----------------------------------------------------------------------------------------------

    @contextmanager
    def step(self, transition: Transition) -> Iterator[None]:
        """A step that takes effect atomically, and is acknowledged at its end."""
        self._begin(transition)
        yield
        self._end(transition)

    def _begin(self, transition: Transition) -> None:
        self._under_way.append(transition)
        self._mark()

    def _end(self, transition: Transition) -> None:
        self._under_way.remove(transition)
        self.model = transition(self.model)
        self._mark()

    def _mark(self) -> None:
        found: list[Model] = [self.model]
        for transition in self._under_way:
            found += [after for model in found if (after := transition(model)) not in found]
        self.lives[-1].marks.append((len(self.disk.ops), tuple(found)))

    def _begin_life(self, base: Files) -> None:
        self.disk = RecordingDisk(base)
        self.lives.append(Life(base, self.disk.ops))

    def open(self) -> None:
        """Opens the directory. The recovered state counts as acknowledged from then on."""
        if not self.lives[-1].marks:
            self._mark()
        self.was_opening = True
        while True:
            try:
                self.storage = self.package.Storage.open(self.disk, segment_bytes=SEGMENT_BYTES)
                break
            except Killed:
                self.disk.kill()
        self.was_opening = False
        self._under_way, self._cutting, self._finishing = [], None, False
        found = Outcome.of(self.storage)
        models = self.lives[-1].marks[-1][1]
        matching = [model for model in models if model.view() == found.view]
        assert matching, (
            f"opened again it says {brief(found)}\nand not {[brief(Outcome(view=m.view())) for m in models]}"
        )
        self.model = matching[0]
        self._mark()
        if self.model.identity is None:
            with self.step(lambda model: replace(model, identity=Identity(INCARNATION, None))):
                self.storage.format(INCARNATION)

    # --- actions ------------------------------------------------------------------------------------------------------

    def _next(self) -> None:
        kinds = (self.batch, self.snapshot, self.receive, self.form, self.prepare, self.kill, self.crash)
        (kind,) = self.rng.choices(kinds, (40, 14, 7, 3, 8, 8, 5))
        try:
            kind()
        except Killed:
            self._open_again()

    def batch(self) -> None:
        """Syncs records of every kind. Sometimes another thread works, or the process is killed, during the sync."""
        model, records = self.model, []
        for _ in range(self.rng.choice((1, 1, 2, 3, 6))):
            records.append(self._record(model))
            model = model.told(records[-1:])
        if self.rng.random() < 0.35:
            self.disk.during = self._on_another_thread
        with self.step(lambda model: model.told(records)):
            self.storage.sync(records)
        self.disk.during = None

    def _on_another_thread(self) -> None:
        self.prepare() if self.rng.random() < 0.4 else self.snapshot()

    def _record(self, model: Model) -> Record:
        rng, promised = self.rng, model.promised
        if rng.random() < 0.15:
            return Promised(Ballot(promised.round + rng.randint(0, 2), max(promised.replica, rng.randint(1, 3))))
        if rng.random() < 0.15:
            return ChosenTo(rng.randint(min(model.last, max(model.floor, model.chosen)), model.last))
        slot = model.last + 1
        if model.entries and rng.random() < 0.2:
            slot = rng.randint(min(model.entries), model.last)
        return Entry(slot, promised, rng.randint(0, 3), self._bytes())

    def _bytes(self) -> bytes:
        size = self.rng.choice(SIZES)
        # Values may contain long runs of zeros, which must not be taken for unwritten sectors.
        return self.rng.randbytes(size) if self.rng.random() < 0.8 else bytes(size)

    def prepare(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            self.storage.prepare()

    def snapshot(self) -> None:
        """One step of taking a snapshot: beginning, writing or finishing it. Batches are synced between the steps."""
        if self._cutting is None:
            if self.model.last > self.model.floor:
                self._cutting = self._cut(self.rng.randint(self.model.floor + 1, self.model.last), self._bytes())
            return
        writer, rest, becomes, slot = self._cutting
        if rest:
            for at in range(0, len(rest), 400):
                writer.write(rest[at : at + 400])
            self._cutting = writer, b"", becomes, slot
            return
        if not self._finishing:
            self._finishing = True
            self._begin(becomes)
        for _ in range(self.rng.randint(1, 6)):
            if not writer.advance():
                self._cutting, self._finishing = None, False
                self._end(becomes)
                return

    def _cut(self, slot: int, contents: bytes) -> tuple[Any, bytes, Transition, int]:
        header = self._header(slot, self.model.promised)
        writer = self.storage.begin_snapshot(header)
        writer.write(contents[:300])

        def becomes(model: Model) -> Model:
            if model.floor >= slot:
                return model  # a newer one was received meanwhile
            return model.snapshotted(slot, contents, header.promised)

        return writer, contents[300:], becomes, slot

    def receive(self) -> None:
        """Receives a peer's snapshot, which may be ahead of the log, carry a higher promise, or be interrupted."""
        model, contents = self.model, self._bytes()
        slot = model.floor + self.rng.choice((1, 5, 50))
        if self._cutting is not None:
            # As in consensus, a received snapshot is newer than the applied state, and so than any local snapshot.
            slot += self._cutting[3]
        promised = Ballot(model.promised.round + self.rng.choice((-1, 0, 3)), self.rng.randint(1, 3))
        promised = promised if promised.round >= 0 else model.promised
        header = self._header(slot, promised)._replace(size=len(contents), checksum=self._checksum(contents))
        match self.rng.randrange(4):
            case 0:  # interrupted, and either abandoned or aborted
                writer = self.storage.receive_snapshot(header)
                writer.write(contents[: len(contents) // 2])
                if self.rng.random() < 0.5:
                    writer.abort()
            case 1 if contents:  # corrupted in transit
                writer = self.storage.receive_snapshot(header)
                writer.write(bytes(len(contents) - 1) + b"\1")
                self._is_refused(writer)
        with self.step(lambda model: model.snapshotted(slot, contents, promised)):
            writer = self.storage.receive_snapshot(header)
            for at in range(0, len(contents), 400):
                writer.write(contents[at : at + 400])
            writer.finish()

    def _is_refused(self, writer: Any) -> None:
        try:
            writer.finish()
        except self.package.SnapshotDamaged:
            return
        raise AssertionError("a damaged snapshot was taken")

    def _checksum(self, contents: bytes) -> bytes:
        other = self.package.MemoryStorage().begin_snapshot(self._header(1, Ballot(0, 0)))
        other.write(contents)
        checksum: bytes = other.finish().checksum
        return checksum

    def _header(self, slot: int, promised: Ballot) -> Any:
        return self.package.SnapshotHeader(slot, CONFIGURATION, chain_at(slot), b"digest", promised)

    def form(self) -> None:
        identity = Identity(INCARNATION, self._bytes())
        with self.step(lambda model: replace(model, identity=identity)):
            self.storage.form(identity.formation)

    def kill(self) -> None:
        """Kills the process, now or at one of the next operations, and opens the directory again without a reboot."""
        match self.rng.randrange(4):
            case 0:
                self._open_again()
            case 1:
                self.disk.kill_at = len(self.disk.ops) + self.rng.randrange(8)
            case _:
                self.disk.kill_before = self.rng.choice(("sync", "sync range", "sync names", "sync names"))

    def _open_again(self) -> None:
        self.disk.kill()
        if self.rng.random() < 0.2:
            self.disk.kill_at = len(self.disk.ops) + self.rng.randrange(4)
        self.open()

    def crash(self) -> None:
        """Cuts the power at one of the last operations, and starts again from what survived."""
        if self._only_one_life:
            return
        life = self.lives[-1]
        prefix = self.rng.randint(max(0, len(life.ops) - 12), len(life.ops))
        life_allowed = life.allowed(prefix)
        unsynced = life.unsynced(prefix)
        found = self.rng.choice(list(states.untorn(unsynced, self.rng)))
        self._begin_life(found.files)
        self.lives[-1].marks.append((0, life_allowed))
        self.open()
