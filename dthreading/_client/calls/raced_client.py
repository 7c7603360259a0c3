# SPDX-License-Identifier: Apache-2.0
"""The client of a program on a test's machine, which holds calls back during a strike of "races" (see `race_waits`).

A held call must look like a slow one, and keep every promise:

- A thread sleeps before its call, while the service thread renews the lease. A call with a timeout is not held, and
  neither is one that would block an event loop.
- A coroutine's call is begun as usual, but submitted later. The calls of a process have to reach the group in order, so
  later ones queue behind it. One that cannot wait, or a cancellation, ends the hold. Only a call that reads or takes
  from other objects goes ahead.
- So the tasks of one process cannot overtake a held call. If they share an object, a read of it waits for another
  task's read instead. Both then get the same answer, and one overtakes the other.
- A kept lock is acquired without a call, so no lock is kept during a strike.
"""

import functools
import os
import sys
from collections import Counter, deque
from contextvars import ContextVar
from typing import Final
lazy from collections.abc import Callable

from dthreading._client.calls.client import Client
from dthreading._client.calls.race_board import CELLS, Board, cell_of
from dthreading._client.calls.race_waits import Racer, RaceWait, is_read, may_be_held, programs_line
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.session.calls import READ
from dthreading._client.session.endings import TAKES
from dthreading._client.settings.environment_check import TEST_BOARD_VARIABLE
from dthreading._system.os_calls import sleep
lazy from dthreading._client.session.calls import Answer, CallPolicy, PendingCall, Target
lazy from dthreading._client.session.core import ClientSession
lazy from dthreading._client.session.retry_policy import Deadline
lazy from dthreading._client.settings.config import Settings

__all__ = ["RacedClient"]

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
    """The board and the program's number, from "NUMBER:PATH". None if the test is over, or is another user's."""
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
    """Counts its changes on the board, and holds calls back as the nemesis orders. Without a board it does neither."""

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
        """None if the first call is a read that waits for another task's."""
        self._shared_cells: set[int] = set()
        """The objects that several of this process's tasks were seen to use at once."""
        self._begun_changes: Counter[int] = Counter()
        """How many changes of each of those the tasks have begun."""

    def _striking_racer(self) -> Racer | None:
        """The racer, during a strike that includes this program."""
        return self._racer if self._racer is not None and self._racer.wait_ms else None

    def collect(
        self, call: PendingCall, deadline: Deadline | None = None, kept: Callable[[Answer], object] | None = None
    ) -> Answer | None:
        if self._racer is not None:
            self._racer.count(call)
        return super().collect(call, deadline, kept)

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
        kept: Callable[[Answer], object] | None = None,
        within: int = 0,
        begun: Callable[[], object] | None = None,
    ) -> Answer:
        if self._queue and not self._may_pass((target, *others), policy):
            self._submit_queue()
        if racer := self._striking_racer():
            may_wait = timeout is None and begun is None and self.may_wait() and not _runs_event_loop()
            if wait := racer.begin_call((target, *others), policy, may_wait=may_wait):
                try:
                    while not (wait.is_over() or self.closed):
                        sleep(POLL_S)
                finally:
                    wait.end()
        return super().call(
            target, operation, arguments, policy, timeout, others=others, kept=kept, within=within, begun=begun
        )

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
        """Whether such a call may reach the group before the queued ones."""
        queued = {target.name for call in self._queue.copy() for target in (call.target, *call.others)}
        return policy.on_lost is TAKES and queued.isdisjoint(target.name for target in targets)

    def _check_queue(self, first: PendingCall, now: float) -> float | None:
        """The service thread's periodic task while `first` is held. The event loop may be blocked or stopped."""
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
            if (link := self._service.dialer.link) is not None:
                link.role.awaited = True  # as in `start_call`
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
