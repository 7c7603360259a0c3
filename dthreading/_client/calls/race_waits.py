# SPDX-License-Identifier: Apache-2.0
"""Chooses the calls that the fault "races" holds back, and says for how long.

A change waits if its caller has read something, until others have changed the object a few times: a *check-then-act*
race then does its harm. Some other changes and acquires wait too, since their callers may have read a database.

The other rules keep harmless lines from using up the strike, and correct programs from starving:

- One call waits for each object, and not all programs wait at once. The others are the rivals.
- A line that has waited much less than the waiting one displaces it, so that a rare line gets its share.
- A line that waits in vain, as under a lock, rests twice as long after each time. Its process rests too, so that the
  waits inside one lock or database transaction do not add up.
- A thread or task does not wait at one line twice in a row, so that it can repeat an optimistic change with success.
"""

import os
import random
import sys
from contextvars import ContextVar
from typing import Final, NamedTuple
lazy from types import FrameType

from dthreading._client.calls.race_board import Board, cell_of
from dthreading._client.process.deadlines import current_limit
from dthreading._client.session.endings import CHANGES, TAKES
from dthreading._system.os_calls import monotonic
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.session.calls import CallPolicy, PendingCall, Target

__all__ = ["RaceWait", "Racer", "is_read", "may_be_held", "programs_line"]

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

MOVING_MODULES: Final = ("dthreading._client.local.", "dthreading._client.proxies.local")
"""These move a private object to the group, while other threads may wait for it with a timeout."""

_LIBRARY: Final = (os.path.dirname(random.__file__) + os.sep, "<frozen ")  # noqa: PTH120 - `pathlib` is slow
"""The beginnings of the standard library's file names. Installed packages may be in a folder below it."""


class _Caller(NamedTuple):
    """What a thread or task has done lately."""

    reads: tuple[int, ...] = ()
    """The cells of the objects that it has read and not changed since, the latest first."""
    has_just_read: bool = False
    """Whether its last call has read data."""
    held_line: str = ""
    """The line of its last wait, until it has passed that line once more."""


_NEW_CALLER: Final = _Caller()
_caller: Final = ContextVar("dthreading.race_caller", default=_NEW_CALLER)


def is_read(policy: CallPolicy) -> bool:
    """Whether such a call only reads its object, or waits for it."""
    return (policy.on_lost is TAKES and not policy.hands_out) or policy.only_waits


def may_be_held(policy: CallPolicy) -> bool:
    """Whether such a call is a change, or an acquire that may block. What is only given back is never held."""
    return policy.is_acquire or (policy.on_lost is CHANGES and not (policy.only_waits or policy.gives_back))


def programs_line() -> str:
    """The file and line of the program that makes the current call; "" if that call must not be delayed."""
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
    """The part of one client in the races. `program` is its program's number on the board."""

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
        """Whether the current thread or task has read that object, and has not changed it since."""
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
        """That of its object."""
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
