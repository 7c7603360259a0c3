# SPDX-License-Identifier: Apache-2.0
"""A client for tests that delays chosen calls, to provoke races between the programs on a test's machines.

The test's *nemesis* injects faults, and a *strike* is a period in which one fault is on. During a strike of the fault
"races", `RacedClient` *holds back* some calls. For example, a program reads a counter and then writes it plus one. Its
write is held until a *rival*, another program, has changed the counter, so that the update is lost. The client then
reports that the call was *overtaken*.

The module has three parts. `Board` is the memory that the programs share with the nemesis. `Racer` chooses the calls to
hold back, and `RacedClient` holds them. A *line* here is always a line of the program's source.
"""

# ruff: noqa: PTH123 - a client does not import `pathlib`, which is slow

import contextlib
import functools
import mmap
import os
import random
import sys
import zlib
from collections import Counter, deque
from contextvars import ContextVar
from typing import Final, NamedTuple
lazy from collections.abc import Callable
lazy from types import FrameType

from dthreading._client.process.deadlines import current_limit
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.session.calls import CHANGES, READ, TAKES
from dthreading._client.settings.environment_check import TEST_BOARD_VARIABLE
from dthreading._client.transport.client import Client
from dthreading._system.os_calls import monotonic, sleep
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.session.calls import Answer, CallPolicy, Deadline, PendingCall, Target
lazy from dthreading._client.session.core import ClientSession
lazy from dthreading._client.settings.config import Settings

# --- The board

CELLS: Final = 4096
"""The length of a row. Objects or lines seldom share a cell, and that too only moves the end of a wait."""

ROWS: Final = 11
BOARD_BYTES: Final = ROWS * CELLS * 8


def cell_of(name: str) -> int:
    """Returns the index of an object, or of a line of a program, in the rows of the board."""
    return zlib.crc32(name.encode(errors="replace")) % CELLS


class Board:
    """A mapped file that the programs on a test's machines share with each other, and with the nemesis.

    The programs count their changes there, and read whether the fault "races" is on. They report the calls that were
    overtaken in a text file beside it. A test and its programs always run on one host, even if that is reached by ssh.

    Nothing locks the numbers, since any process may be stopped or killed. A lost update only moves the end of a wait.

    Times are in milliseconds of the monotonic clock.

    Raises:
        OSError: the file is missing, or not accessible to this user.
        ValueError: it is too short.

    """

    def __init__(self, path: str) -> None:
        self.reports_path = f"{path}.reports"
        with open(path, "r+b") as file:
            self._map = mmap.mmap(file.fileno(), BOARD_BYTES)
        with memoryview(self._map) as whole, whole.cast("q") as numbers:
            self._rows = [numbers[start : start + CELLS] for start in range(0, len(numbers), CELLS)]
        rows = iter(self._rows)

        # By the number of a program. The nemesis writes these.
        self.wait_ms = next(rows)
        """The longest time for which each program holds a call back; 0 while no strike includes that program."""
        self.seed = next(rows)
        self.place_count = next(rows)
        """How many calls may wait at once in all programs. Each takes a *place*, which depends on its object."""

        # By object.
        self.changes = next(rows)
        """How many changes, grants and releases the programs have been told of."""
        self.grants = next(rows)
        """How many of those changes may have made their caller a holder."""

        # By line of a program.
        self.waited_ms = next(rows)
        self.misses = next(rows)
        """How many of the line's waits in a row have ended without a rival's change."""
        self.rests_until = next(rows)

        # By place.
        self.taken_until = next(rows)
        self.taker = next(rows)
        """A random number that identifies the wait."""
        self.takers_line = next(rows)

    def report(self, program: int, at: float, line: str, what: str) -> None:
        """Tells the nemesis that a call was overtaken."""
        text = "\t".join(" ".join(str(field).split()) for field in (program, at, line, what))
        # The test may have ended, and a program's fake file system or audit hook may raise anything.
        with contextlib.suppress(Exception), open(self.reports_path, "ab") as file:
            file.write(f"{text}\n".encode(errors="backslashreplace"))

    def close(self) -> None:
        """Unmaps the file. A program never does, since other threads may use it until the exit."""
        for row in self._rows:
            row.release()
        self._map.close()


# --- Choosing the calls to hold back

RIVAL_CHANGES: Final = (1, 2, 4, 8, 16)
"""For how many changes by others a call waits. More than one, since a rival may have to pick the same key."""

BLIND_SHARE: Final = 0.1
"""The share of the calls that wait although their callers have read no shared object."""

BLIND_WEIGHT: Final = 3
"""Such a wait counts this many times as long, since it is less likely to find a race."""

MISSES_MAX: Final = 4
"""A line's rest stops doubling after this many waits in vain, since its rivals may only have been slow."""

READS_MAX: Final = 8
"""How many of the objects that a thread or task has read are remembered."""

TIMED_FUNCTIONS: Final = frozenset({"answer_within", "_with_timeout"})
"""Our functions that give a coroutine's call a timeout, which the call itself does not show."""

MOVING_MODULES: Final = (
    "dthreading._client.forking.",
    "dthreading._client.events.private",
    "dthreading._client.handles.private",
    "dthreading._client.locks.private",
    "dthreading._client.semaphores.private",
)
"""The modules that move a private object to the group, while other threads may wait for it with a timeout."""

_LIBRARY: Final = (os.path.dirname(random.__file__) + os.sep, "<frozen ")  # noqa: PTH120 - `pathlib` is slow
"""The beginnings of the standard library's file names. Installed packages may be in a folder below it."""


class _Caller(NamedTuple):
    """The recent reads and waits of one thread or task."""

    reads: tuple[int, ...] = ()
    """The cells of the objects that it has read and not changed since, the latest first."""
    has_just_read: bool = False
    """Whether the last call of the thread or task has read data."""
    held_line: str = ""
    """The line of its last wait, until it has passed that line once more."""


_NEW_CALLER: Final = _Caller()
_caller: Final = ContextVar("dthreading.race_caller", default=_NEW_CALLER)


def is_read(policy: CallPolicy) -> bool:
    """Returns whether such a call only reads its object, or waits for it."""
    return (policy.on_lost is TAKES and not policy.hands_out) or policy.only_waits


def may_be_held(policy: CallPolicy) -> bool:
    """Returns whether such a call is a change, or an acquire that may block.

    A call that only gives back is never held.
    """
    return policy.is_acquire or (policy.on_lost is CHANGES and not (policy.only_waits or policy.gives_back))


def programs_line() -> str:
    """Returns the file and line of the program that makes the current call, or "" if that call must not be delayed."""
    if current_limit() is not None:
        return ""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 - the only way to see who calls
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        package, _, _ = module.partition(".")
        if package == "dthreading":
            if frame.f_code.co_name in TIMED_FUNCTIONS or module.startswith(MOVING_MODULES):
                return ""
        elif module == "asyncio.events":  # the frames beyond have only started the loop
            break
        elif not frame.f_code.co_filename.startswith(_LIBRARY) or "-packages" in frame.f_code.co_filename:
            return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"  # noqa: PTH119 - `pathlib` is slow
        frame = frame.f_back
    return "a call that is a task or thread of its own"


def _now_ms() -> int:
    return int(monotonic() * 1000)


class Racer:
    """Chooses which calls of one client are held back, and for how long. `program` is its number on the board.

    A change waits if its caller has read something, until others have changed the object a few times: a
    *check-then-act* race then does its harm. Some other changes and acquires wait too, since their callers may have
    read a database.

    The other rules keep harmless lines from using up the strike, and correct programs from starving:

    - One call waits for each object, and not all programs wait at once. The others are the rivals.
    - A line that has waited much less than the waiting one displaces it, so that a rare line gets its share.
    - A line that waits in vain, as under a lock, rests twice as long after each time. Its process rests too, so that
      the waits inside one lock or database transaction do not add up.
    - A thread or task does not wait at one line twice in a row, so that it can repeat an optimistic change with
      success.
    """

    def __init__(self, board: Board, program: int) -> None:
        self.board = board
        self.program = program
        self.rests_until_ms = 0
        self._seed = 0
        self._rng = random.Random(program)

    @property
    def wait_ms(self) -> int:
        """The longest wait; 0 while no strike includes this program."""
        return self.board.wait_ms[self.program]

    @property
    def rng(self) -> random.Random:
        """The generator for the current strike."""
        if (seed := self.board.seed[self.program]) != self._seed:
            self._seed = seed
            self._rng.seed(seed)
        return self._rng

    def count(self, call: PendingCall) -> None:
        """Counts an answered call for the others that wait for its objects, unless it has changed nothing."""
        policy = call.policy
        if is_read(policy) or not call.has_unread_answer or (policy.hands_out and call.value is False):
            return
        for target in {call.target, *call.others}:
            cell = cell_of(target.name)
            self.board.changes[cell] += 1
            if (policy.hands_out and policy.on_lost is TAKES) or target.kind == "Object":  # as `Election.lead`
                self.board.grants[cell] += 1

    def has_read(self, target: Target) -> bool:
        """Returns whether the current thread or task has read that object, and has not changed it since."""
        return cell_of(target.name) in _caller.get().reads

    def report(self, line: str, what: str) -> None:
        self.board.report(self.program, monotonic(), line, what)

    def begin_call(self, targets: tuple[Target, ...], policy: CallPolicy, *, may_wait: bool) -> RaceWait | None:
        """Notes a call of the current thread or task. Returns its wait, if it is to be held back."""
        caller = _caller.get()
        by_cell = {cell_of(target.name): target for target in targets}
        if is_read(policy):
            reads = tuple(dict.fromkeys((*by_cell, *caller.reads)))[:READS_MAX]
            # An event that ends a loop would put each of its calls under suspicion.
            _caller.set(caller._replace(reads=reads, has_just_read=targets[0].kind != "Event"))
            return None
        wait = None
        held_line = caller.held_line
        is_new_private = targets[0].lifetime == Lifetime.PRIVATE and not targets[0].known
        if may_wait and may_be_held(policy) and not is_new_private and (line := programs_line()):
            if line == held_line:
                held_line = ""
            elif wait := self._try_wait(line, by_cell, caller):
                held_line = line
        _caller.set(_Caller(tuple(cell for cell in caller.reads if cell not in by_cell), held_line=held_line))
        return wait

    def _try_wait(self, line: str, by_cell: dict[int, Target], caller: _Caller) -> RaceWait | None:
        board, now_ms, line_cell = self.board, _now_ms(), cell_of(line)
        read = next((cell for cell in caller.reads if cell in by_cell), None)
        is_blind = read is None and not caller.has_just_read
        if now_ms < max(self.rests_until_ms, board.rests_until[line_cell]):
            return None
        if is_blind and self.rng.random() >= BLIND_SHARE:
            return None
        cell = next(iter(by_cell)) if read is None else read
        place = cell % max(board.place_count[self.program], 1)
        if now_ms < board.taken_until[place]:
            lead_ms = board.waited_ms[board.takers_line[place]] - board.waited_ms[line_cell]
            if lead_ms <= self.wait_ms // 2:
                return None
        what = f"on {by_cell[cell]}" if read is None else f"on {by_cell[cell]}, after reading it"
        return RaceWait(self, line, what, cell, place, weight=BLIND_WEIGHT if is_blind else 1)


class RaceWait:
    """The time for which one call is held back. It takes its place on the board at once, and `end` frees that."""

    def __init__(self, racer: Racer, line: str, what: str, cell: int, place: int, weight: int) -> None:
        board = racer.board
        self.line = line
        self.cell = cell
        """The cell of the call's object on the board."""
        self._racer = racer
        self._what = what
        self._place = place
        self._weight = weight
        self._began_ms = _now_ms()
        self._most_ms = racer.wait_ms
        self._changes_before = board.changes[cell]
        self._changes_wanted = racer.rng.choice(RIVAL_CHANGES)
        self._token = random.SystemRandom().getrandbits(63)  # forked processes share the seeded generator
        board.taker[place] = self._token
        board.takers_line[place] = cell_of(line)
        board.taken_until[place] = self._began_ms + self._most_ms

    def is_over(self) -> bool:
        board = self._racer.board
        return (
            board.changes[self.cell] >= self._changes_before + self._changes_wanted
            or _now_ms() >= self._began_ms + self._most_ms
            or board.taker[self._place] != self._token
            or not self._racer.wait_ms
        )

    def end(self) -> None:
        """Frees the place, and reports the call if it was overtaken."""
        racer, board, now_ms, line_cell = self._racer, self._racer.board, _now_ms(), cell_of(self.line)
        if board.taker[self._place] == self._token:
            board.taken_until[self._place] = 0
        board.waited_ms[line_cell] += self._weight * (now_ms - self._began_ms)
        if board.changes[self.cell] != self._changes_before:
            board.misses[line_cell] = 0
            racer.report(self.line, self._what)
        elif now_ms >= self._began_ms + self._most_ms:
            board.misses[line_cell] = misses = min(board.misses[line_cell] + 1, MISSES_MAX)
            board.rests_until[line_cell] = now_ms + self._most_ms * 2 ** (misses - 1)
            racer.rests_until_ms = now_ms + self._most_ms // 2


# --- Holding calls back

POLL_S: Final = 0.004
"""How often a held call checks whether it has been overtaken."""

KEPT_POLL_S: Final = 0.05
"""How often a process that keeps a lock checks whether a strike has begun."""

PAIRED_SHARE: Final = 0.5
"""The share of the reads that wait for another task's. The others leave their changes to be held back."""

_changes_at_read: Final = ContextVar("dthreading.changes_at_read", default=(-1, 0))
"""The cell that the current task has last read together with others, and its `_begun_changes` at that time."""


@functools.cache
def _board_of(variable: str) -> tuple[Board, int] | None:
    """Returns the board and the program's number from "NUMBER:PATH", or None if that file cannot be used.

    That is so if the test is over, or belongs to another user.
    """
    number, _, path = variable.partition(":")
    try:
        return Board(path), int(number) % CELLS
    except Exception:  # noqa: BLE001 - a fake file system or an audit hook may raise anything
        return None


def _runs_event_loop() -> bool:
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    return running_loop is not None and running_loop() is not None


def _can_follow(policy: CallPolicy) -> bool:
    """Whether the current task's call may wait behind a held one. A get or a wait may have a timeout around it."""
    return (may_be_held(policy) or not (policy.parks or policy.hands_out)) and bool(programs_line())


class RacedClient(Client):
    """The client of a program on a test's machine, which holds calls back during a strike of "races".

    It also counts its changes on the board. Without a board it does neither.

    A held call must look like a slow one, and keep every promise:

    - A thread sleeps before its call, while the service thread renews the lease. A call with a timeout is not held, and
      neither is one that would block an event loop.
    - A coroutine's call is begun as usual, but submitted later. The calls of a process have to reach the group in
      order, so later ones queue behind it. One that cannot wait, or a cancellation, ends the hold. Only a call that
      reads or takes from other objects goes ahead.
    - So the tasks of one process cannot overtake a held call. If they share an object, a read of it waits for another
      task's read instead. Both then get the same answer, and one overtakes the other.
    - A kept lock is acquired without a call, so no lock is kept during a strike.
    """

    def __init__(self, settings: Settings, *, threaded: bool = True) -> None:
        super().__init__(settings, threaded=threaded)
        # The embedded group's clients reuse answers, so that a read could overtake a held change of its own process.
        found = None if settings.embedded else _board_of(os.environ.get(TEST_BOARD_VARIABLE, ""))
        self._racer = None if found is None else Racer(*found)
        self._queue_lock = InternalLock()
        """Guards the attributes below. Nobody waits for the group while holding it."""
        self._queue: deque[PendingCall] = deque()
        """The held call of a coroutine, and the calls behind it."""
        self._queued_at = 0.0
        self._wait_of_first: RaceWait | None = None
        """The wait of the first queued call. It is None if that call is a read that waits for another task's read."""
        self._shared_cells: set[int] = set()
        """The objects that several of this process's tasks were seen to use at once."""
        self._begun_changes: Counter[int] = Counter()
        """How many changes the tasks have begun, for each of `_shared_cells`."""

    def _striking_racer(self) -> Racer | None:
        """Returns the racer during a strike that includes this program, and otherwise None."""
        return self._racer if self._racer is not None and self._racer.wait_ms else None

    def collect(
        self, call: PendingCall, deadline: Deadline | None = None, on_answer: Callable[[Answer], object] | None = None
    ) -> Answer | None:
        if self._racer is not None:
            self._racer.count(call)
        return super().collect(call, deadline, on_answer)

    # --- threads

    def call(
        self,
        target: Target,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        timeout: float | None = None,
        *,
        others: tuple[Target, ...] = (),
        on_answer: Callable[[Answer], object] | None = None,
        within: int = 0,
        on_queued: Callable[[], object] | None = None,
    ) -> Answer:
        if self._queue and not self._may_pass((target, *others), policy):
            self._submit_queue()
        if racer := self._striking_racer():
            may_wait = timeout is None and on_queued is None and self.may_wait() and not _runs_event_loop()
            if wait := racer.begin_call((target, *others), policy, may_wait=may_wait):
                try:
                    while not (wait.is_over() or self.closed):
                        sleep(POLL_S)
                finally:
                    wait.end()
        return super().call(
            target, operation, arguments, policy, timeout,
            others=others, on_answer=on_answer, within=within, on_queued=on_queued,
        )  # fmt: skip

    # --- coroutines

    def _submit_in_order(self, call: PendingCall, now: float) -> None:
        racer = self._striking_racer()
        if racer is not None or self._queue:
            with self._queue_lock:
                if racer is not None and self._try_queue(racer, call):
                    return
                if not self._may_pass((call.target, *call.others), call.policy):
                    self._submit_queue()
        super()._submit_in_order(call, now)

    def _try_queue(self, racer: Racer, call: PendingCall) -> bool:
        """Holds the call back, or puts it behind the held one. Returns whether it has done either."""
        targets, policy, cell = (call.target, *call.others), call.policy, cell_of(call.target.name)
        # The service thread ends a hold, and does so only if there is a session.
        is_of_task = call.is_from_coroutine and _runs_event_loop() and self.session != 0 and self.may_wait()
        may_be_first = is_of_task and not call.caller_goes_on and not self._queue
        is_overtaken = self._note_use_by_task(racer, call)
        wait = racer.begin_call(targets, policy, may_wait=may_be_first and not is_overtaken)
        is_paired = may_be_first and policy is READ and cell in self._shared_cells and racer.rng.random() < PAIRED_SHARE
        if wait is not None or is_paired:
            self._queued_at, self._wait_of_first = self._clock(), wait
            self._service.add_periodic_task(functools.partial(self._check_queue, call))
        elif self._wait_of_first is None:
            return False  # nothing queues behind a read, which has waited for just such a call
        elif not is_of_task or self._may_pass(targets, policy) or not _can_follow(policy):
            return False
        elif cell == self._wait_of_first.cell:
            self._shared_cells.add(cell)
        self._queue.append(call)
        return True

    def _note_use_by_task(self, racer: Racer, call: PendingCall) -> bool:
        """Reports a change if another task has begun one since this task's read. Returns whether it has."""
        cell = cell_of(call.target.name)
        if cell not in self._shared_cells:
            return False
        if is_read(call.policy):
            _changes_at_read.set((cell, self._begun_changes[cell]))
            return False
        read_cell, count_at_read = _changes_at_read.get()
        is_overtaken = read_cell == cell and count_at_read != self._begun_changes[cell] and racer.has_read(call.target)
        self._begun_changes[cell] += 1
        if is_overtaken and (line := programs_line()):
            racer.report(line, f"on {call.target}, after reading it")
        return is_overtaken

    def _may_pass(self, targets: tuple[Target, ...], policy: CallPolicy) -> bool:
        """Returns whether such a call may reach the group before the queued ones."""
        queued = {target.name for call in self._queue.copy() for target in (call.target, *call.others)}
        return policy.on_lost is TAKES and queued.isdisjoint(target.name for target in targets)

    def _check_queue(self, first: PendingCall, now: float) -> float | None:
        """Ends the hold of `first` when that is due.

        The service thread runs this, since the event loop may be blocked.
        """
        if not self._queue_lock.acquire(blocking=False):
            return now + POLL_S
        try:
            if not self._queue or self._queue[0] is not first:
                return None
            assert self._racer is not None
            if self._wait_of_first is not None:
                if not self._wait_of_first.is_over():
                    return now + POLL_S
            elif now < self._queued_at + self._racer.wait_ms / 1000:
                return now + POLL_S
            else:
                self._shared_cells.discard(cell_of(first.target.name))
            self._submit_queue()
            return None
        finally:
            self._queue_lock.release()

    def _submit_queue(self) -> None:
        """Ends the hold of a coroutine's call, if there is one."""
        with self._queue_lock:
            if not self._queue:
                return
            wait, self._wait_of_first = self._wait_of_first, None
            if wait is not None:
                wait.end()
            while self._queue:
                call, now = self._queue[0], self._clock()
                if call.due:  # the hold is no silence of the group
                    call.due = now + self.answer_s()
                try:
                    super()._submit_in_order(call, now)
                except Exception as error:  # noqa: BLE001 - its own caller gets it
                    self._service.fail(call, error)
                finally:
                    self._queue.popleft()  # only now, since other threads skip the lock if the queue is empty
            self._service.wake()

    def withdraw(self, call: PendingCall) -> None:
        if call in self._queue.copy():
            self._submit_queue()
        super().withdraw(call)

    def undo(self, call: PendingCall) -> None:
        if call in self._queue.copy():
            self._submit_queue()
        super().undo(call)

    def close(self) -> None:
        self._submit_queue()
        super().close()

    def say_goodbye(self) -> None:
        self._submit_queue()
        super().say_goodbye()

    # --- kept locks

    def session_for_keeping(self) -> ClientSession | None:
        return None if self._striking_racer() else super().session_for_keeping()

    def add_periodic_task(self, periodic_task: Callable[[float], float | None]) -> None:
        def keep_until_strike(now: float) -> float | None:
            if self._striking_racer():
                for give_back in list(self._service.closers):
                    give_back()
            due = periodic_task(now)
            return None if due is None else min(due, now + KEPT_POLL_S)

        super().add_periodic_task(periodic_task if self._racer is None else keep_until_strike)
