# SPDX-License-Identifier: Apache-2.0
"""The state machine matches the simulator's reference model on random logs: replies, reads and session ends.

Simulated users behave sensibly, so combinations of unusual events occur in about one simulation in a thousand:
a session that ends while two of its threads have an unacknowledged notify, or an undo of something that another
caller released. Here dozens of sessions open, attach, call, withdraw, acknowledge, repeat and end at random.
A hundred thousand entries take as long as a few simulations, and the simulator's checkers verify every entry.

Periodically the machine is replaced by a snapshot begun some entries earlier plus the log since then, so the
comparison also detects state that a snapshot loses.
"""

from collections import Counter, deque
from typing import Any, Final

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.machine.snapshot_writer import SnapshotWriter
from replicas.objects import KINDS
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Entry, EntryKind
from tests.faults.sim.checkers.compare_entry import judged
from tests.faults.sim.checkers.models.base import Model
from tests.faults.sim.checkers.models.locks import Condition, Lock
from tests.faults.sim.checkers.models.reference import Reference
from tests.replicas.machine.random_log import OBJECTS, Chaos, check
from tests.scale import SCALE

LOGS: Final = 32 * SCALE
LENGTH: Final = 1_500

SCENES: Final[tuple[tuple[str, ...], ...]] = (
    ("rlock", "condition"),
    ("lock", "plain"),
    ("lock", "rlock"),
    ("semaphore", "bounded"),
    ("barrier", "event"),
    ("queue", "redelivers"),
    ("redelivers", "simple"),
    ("stack", "priorities"),
)
"""The kinds of objects in one log: few, so that calls contend. Every ninth log has all kinds."""

_OF_A_QUEUE: Final = ("get", "put", "put", "task_done")
USUAL: Final[dict[str, tuple[str, ...]]] = {
    "Lock": ("acquire", "release"),
    "RLock": ("acquire", "release"),
    "Condition": ("wait", "notify"),
    "Semaphore": ("acquire", "release"),
    "BoundedSemaphore": ("acquire", "release"),
    "Event": ("wait", "set", "clear"),
    "Barrier": ("wait", "wait", "action_done"),
    "Queue": _OF_A_QUEUE,
    "LifoQueue": _OF_A_QUEUE,
    "PriorityQueue": _OF_A_QUEUE,
    "SimpleQueue": ("get", "put"),
}
LIFETIMES: Final = ((0, 0, 1, 2), (1, 1, 1, 1, 0), (2, 1))
"""NAMED, AUTOMATIC, PRIVATE. An object gets the lowest value among its attachments."""

SELDOM: Final = frozenset({"shutdown", "abort", "reset", "set_maxsize"})

SNAPSHOT: Final = 0.02
"""The probability of beginning a snapshot."""

EVERYBODY_LEAVES: Final = 0.006
LATE_RESET: Final = 0.02
"""The probability of a Reset, which may have been proposed long before."""
COPY: Final = 0.06
"""The probability of repeating a command, possibly an old one."""
DELETED: Final = 0.02
"""The probability of deleting an object that has waiters."""
DELETED_CROSSED: Final = 0.2
"""The same while a waiter is in the queue of another object than the one it called."""
POINTED: Final = 0.16
"""The probability of an event that concerns a waiting or just answered call. Each bound adds to the previous one."""


class Users(Chaos):
    """A random log whose every entry is checked against the reference model."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        if scene := (*SCENES, ())[seed % (len(SCENES) + 1)]:
            self.objects = [known for known in OBJECTS if known[1] in scene]
        self.call_slots = self.random.choice((4, 10, 20))
        self.lifetimes = self.random.choice(LIFETIMES)
        self.reference = Reference()
        self.seen: Counter[str] = Counter()
        self._words: deque[object] = deque(maxlen=40)
        self._were_idle: deque[tuple[str, int]] = deque(maxlen=4)
        self._leaving: list[int] = []
        self._writer: SnapshotWriter | None = None
        self._chunks: list[bytes] = []
        self._since: list[Entry] = []

    # --- generating commands

    def _command(self) -> object:
        chance = self.random.random()
        if self._leaving:
            return wire.Close(self._leaving.pop())
        idle = tuple(self.machine.registry.owners.idle.items())
        self._were_idle.extend(idle)
        if chance < EVERYBODY_LEAVES:
            self._leaving = list(self.machine.sessions)
        elif self._were_idle and chance < (0.3 if idle else LATE_RESET):
            return log_commands.Reset(*self.random.choice(self._were_idle), self.round, 1)
        elif self._words and chance < (0.8 if idle else COPY):
            return self.random.choice(self._words)
        elif chance < POINTED and (pointed := self._pointed()) is not None:
            return pointed
        while True:
            command = super()._command()
            if not isinstance(command, log_commands.Delete):
                self._words.append(command)
                return command

    def _pointed(self) -> object | None:
        """An event that concerns a waiting call, or one whose reply may not have arrived."""
        call_slots = [
            (id, index, call_slot)
            for id, session in self.reference.sessions.items()
            for index, call_slot in session.call_slots.items()
            if call_slot.waiting is not None or call_slot.handed_by is not None
        ]
        if not call_slots:
            return None
        id, index, call_slot = self.random.choice(call_slots)
        where = call_slot.waiting.owner if call_slot.waiting is not None else call_slot.handed_by
        handles = [handle for handle, meant in self.reference.sessions[id].handles.items() if meant is where]
        chance = self.random.random()
        if chance < 0.2 and handles:
            return wire.Detach(id, handles[0])
        return wire.Close(id) if chance < 0.27 else wire.Withdraw(id, index, call_slot.number, chance < 0.7)

    def operation(self, kind: str) -> str:
        """Prefers operations that block or wake others to those that end the object."""
        if self.random.random() < 0.6:
            return self.random.choice(USUAL[kind])
        operation = super().operation(kind)
        return operation if operation not in SELDOM or self.random.random() < 0.1 else USUAL[kind][0]

    def _arguments(self, session: int, meaning: object, operation: str) -> tuple[object, ...]:
        # Other tests cover calls with invalid arguments.
        chance = self.random
        if operation == "release" and "Semaphore" in getattr(meaning, "kind", ""):
            return (chance.choice([1, 1, 1, 2]),)
        if operation == "put":
            return (chance.random() < 0.7, b"%d" % chance.randrange(1000), chance.randrange(3), chance.randrange(2))
        if operation == "shutdown":
            return (chance.random() < 0.5,)
        return super()._arguments(session, meaning, operation)

    # --- checking effects

    def applied(self, entry: Entry, effects: Effects) -> None:
        assert not effects.faults, effects.faults
        reference = self.reference
        reference.machine_version = self.machine.limits.machine_version
        command: Any = log_commands.codec.decode(entry.value) if entry.kind == EntryKind.COMMAND else None
        judged(reference, entry, command, effects)
        case = f"slot {entry.slot} is {command}"
        objects = self.machine.registry.objects
        assert objects.keys() == reference.objects.keys(), case
        for key, model in reference.objects.items():
            view = model.shown_to(objects[key], session=0)
            assert view == model.view(), (case, key, view, model.view())
        assert self.machine.registry.owners.idle == self._idle(), case
        self.seen.update(reference.seen)
        self._exchange(entry)

    def _idle(self) -> dict[str, int]:
        """The unused namespaces and processes that have objects, each with the slot of its last session."""
        used = {name for session in self.reference.sessions.values() for name in session.namespaces}
        left = [key for key, model in self.reference.objects.items() if model.lifetime == Lifetime.AUTOMATIC]
        owners = {name for name, _ in left if name not in used}.union(*self.reference.lifetimes.kept.values())
        return {owner: self.reference.members[owner] for owner in owners}

    def _exchange(self, entry: Entry) -> None:
        """Replaces the machine by a snapshot that was written while it changed, plus the log since then."""
        if self._writer is None:
            if self.random.random() < (0.3 if self.machine.registry.owners.idle else SNAPSHOT):
                self._writer, self._chunks, self._since = self.machine.snapshot(), [], []
            return
        self._since.append(entry)
        self._chunks.append(self._writer.step(self.random.choice([1, 100, 1_000])))
        if not self._chunks[-1]:
            self._writer = None
            restored = Machine.restore(self._chunks)
            for later in self._since:
                restored.apply(later)
            assert restored.digest == self.machine.digest
            self.machine = restored
            self.seen["went through a snapshot"] += 1


class Crowd(Users):
    """All sessions use one short-lived object. They often shut down a queue or break a barrier, and a replica that is
    not the leader proposes expiries and resets.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        alone = [known for known in OBJECTS if known[0] != "Condition"]
        self.objects = [alone[seed % len(alone)]]
        self.call_slots = self.random.choice((2, 4, 8))
        self.lifetimes = self.random.choice(((2,), (1, 2), (0, 2)))

    def _command(self) -> object:
        command = super()._command()
        if isinstance(command, log_commands.Expire | log_commands.Reset) and self.random.random() < 0.2:
            return command._replace(replica=2)
        return command

    def operation(self, kind: str) -> str:
        return self.random.choice(USUAL[kind]) if self.random.random() < 0.7 else Chaos.operation(self, kind)

    def _arguments(self, session: int, meaning: object, operation: str) -> tuple[object, ...]:
        arguments = super()._arguments(session, meaning, operation)
        if operation == "put":
            blocking, item, _, thread = arguments
            return (blocking, item, self.random.randrange(2), thread)  # so that some priorities are equal
        return arguments


class Deleted(Users):
    """Deletes objects that are in use, mostly those with waiters. Every other log is about a Condition and its lock,
    since a waiter of one may be in the queue of the other.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        if seed % 2:
            self.objects = [known for known in OBJECTS if known[1] in SCENES[seed // 2 % 2]]

    def _command(self) -> object:
        chance = self.random.random()
        standing = [waiting for session in self.reference.sessions.values() for waiting in session.waits.values()]
        elsewhere = [waiting for waiting in standing if not any(waiting.line is line for line in waiting.owner.lines)]
        if chance < (DELETED_CROSSED if elsewhere and len(standing) > 2 else DELETED) and standing:
            owner = self.random.choice(elsewhere or standing).owner
            name = owner.arguments[1] if elsewhere and self.random.random() < 0.7 else owner.key[1]
            return log_commands.Delete("n", name)
        if chance < 0.5:
            # Otherwise all handles would soon be stale.
            for id, session in self.reference.sessions.items():
                for handle, meant in session.handles.items():
                    if isinstance(meant, Model) and meant.gone:
                        return wire.Detach(id, handle)
        return self._of_a_holder() or super()._command()

    def _of_a_holder(self) -> wire.Call | None:
        """The lock's holder waits or notifies. With purely random calls a Condition would have few waiters."""
        for model in self.reference.objects.values():
            if not isinstance(model, Condition):
                continue
            lock = self.reference.objects.get(model.arguments[:2])
            if not isinstance(lock, Lock) or lock.holder is None:
                continue
            id, thread = lock.holder
            session = self.reference.sessions[id]
            handles = {meant: handle for handle, meant in session.handles.items()}
            free = [call_slot for call_slot in range(self.call_slots) if call_slot not in session.waits]
            if model in handles and lock in handles and free and self.random.random() < 0.7:
                call_slot = self.random.choice(free)
                number = self.numbers[id, call_slot] = self.numbers.get((id, call_slot), 0) + 1
                where = (handles[lock], thread)
                notifies = self.random.random() < 0.4
                operation, arguments = ("notify", (*where, 1, None)) if notifies else ("wait", (*where, None))
                call = wire.Call(
                    id, call_slot, number, handles[model], operation, arguments, self.random.random() < 0.5
                )
                self.calls.append(call)
                return call
        return None


class Coroutines(Users):
    """Half of the puts and barrier waits use the operations of coroutines."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.machine = Machine(Configuration("c", 0, (), Limits(machine_version=MACHINE_VERSION).to_settings()))
        theirs = [known for known in OBJECTS if known[0] == "Barrier" or known[0].endswith("Queue")]
        self.objects = [theirs[seed % len(theirs)]]

    def operation(self, kind: str) -> str:
        operation = super().operation(kind)
        newer = {"put": "offer", "wait": "meet"}.get(operation)
        return newer if newer in KINDS[kind].operations and self.random.random() < 0.5 else operation

    def _arguments(self, session: int, meaning: object, operation: str) -> tuple[object, ...]:
        if operation == "offer":
            return super()._arguments(session, meaning, "put")[1:]
        return (0,) if operation == "meet" else super()._arguments(session, meaning, operation)


@pytest.mark.parametrize("seed", range(12))
def test_machine_matches_reference_with_asyncio_operations(seed: int) -> None:
    users = Coroutines(seed)
    for _ in users.entries(LENGTH):
        check(users.machine)


@pytest.mark.parametrize("seed", range(LOGS))
def test_machine_matches_reference(seed: int) -> None:
    users = Users(seed)
    for _ in users.entries(LENGTH):
        check(users.machine)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(LOGS))
def test_machine_matches_reference_with_many_callers(seed: int) -> None:
    """Some cases need many unusual events on one object."""
    users = Crowd(seed)
    for _ in users.entries(LENGTH):
        check(users.machine)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(LOGS))
def test_machine_matches_reference_with_deletions(seed: int) -> None:
    users = Deleted(seed)
    for _ in users.entries(LENGTH):
        check(users.machine)


def test_random_logs_cover_rare_cases() -> None:
    """Otherwise the comparison with the reference would prove little."""
    seen: Counter[str] = Counter()
    for seed in range(len(SCENES) + 1):
        users = Users(seed)
        for _ in users.entries(LENGTH):
            pass
        seen += users.seen
    wanted = {
        "went through a snapshot", "automatic object put back", "copy of a call", "answered from the call slot",
        "session ended while it waited", "session ended while it held", "withdrawn before it was seen",
        "withdrawn while it waited", "given up while it waited", "withdrawn after it was granted",
        "given back after it was granted",
    }  # fmt: skip
    assert wanted <= set(seen), wanted - set(seen)
