# SPDX-License-Identifier: Apache-2.0
"""Uses an object until a real signal interrupts it, checks its counts, and repeats that.

`python -m tests.system.processes.random_signals KIND SIGNALS` prints a line after each signal.
"""

import contextlib
import dis
import logging
import random
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import dthreading
from dthreading import queue
from dthreading._client.transport import runtime
from tests.internals import status_of, taken_record
from tests.system.situations.connected import end_session, wait_for_undos

PERMITS = 3


class Alarm:
    """Raises one KeyboardInterrupt at a random time of a use, and then lets the group answer all that is under way."""

    def __init__(self, seed: str) -> None:
        self._rng = random.Random(seed)
        self._has_rung = False
        self.has_skipped_exit = False
        """Whether it came at the first instruction of a block's `__exit__`, where no Python code can handle it."""
        signal.signal(signal.SIGALRM, self._ring)

    def _ring(self, _: int, frame: Any) -> None:
        self._has_rung = True
        self.has_skipped_exit = _begins_exit(frame)
        raise KeyboardInterrupt

    def interrupt(self, use: Callable[[], object]) -> None:
        use()  # it may have to wait for a new connection
        began = time.monotonic()
        use()
        use_s = time.monotonic() - began
        self._has_rung = False
        with contextlib.suppress(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_REAL, self._rng.uniform(1e-6, 2 * use_s))
            while not self._has_rung:  # an interrupt in a finalizer does not reach this loop
                use()
        wait_for_undos()


def _begins_exit(frame: FrameType) -> bool:
    is_at_start = dis.opname[frame.f_code.co_code[frame.f_lasti]] == "RESUME"
    return is_at_start and frame.f_code.co_name == "__exit__" and frame.f_back.f_code is block.__code__


def block(manager: Any) -> None:
    with manager:
        pass


def on_record(taken_from: Any) -> int:
    return sum(taken_record(taken_from).takers(runtime.client().session).values())


def expect_loss(holder: ThreadPoolExecutor, give_back: Callable[[], object]) -> None:
    end_session()
    assert isinstance(holder.submit(give_back).exception(), dthreading.LockLost), "the other holder was not told"


def lock(alarm: Alarm, signals: int) -> None:
    used = dthreading.Lock(name="lock")
    for _ in range(signals):
        alarm.interrupt(lambda: block(used))
        if alarm.has_skipped_exit:
            used.release()
        assert not used.locked(), "the lock is still held"
        print("checked", flush=True)


def _interrupt_permits(alarm: Alarm, signals: int, used: dthreading.Semaphore, others: int) -> None:
    for _ in range(signals):
        alarm.interrupt(lambda: block(used))
        if alarm.has_skipped_exit:
            used.release()
        counts = PERMITS - used._value, on_record(used)
        assert counts == (others, others), f"the group and the record count {counts} taken permits, not {others}"
        print("checked", flush=True)


def semaphore(alarm: Alarm, signals: int) -> None:
    """Nothing else is held, so the process may keep the semaphore."""
    _interrupt_permits(alarm, signals, dthreading.Semaphore(PERMITS, name="semaphore"), others=0)


def semaphore_beside_holder(alarm: Alarm, signals: int) -> None:
    used = dthreading.Semaphore(PERMITS, name="semaphore")
    with ThreadPoolExecutor(1) as holder:
        holder.submit(used.acquire).result()
        _interrupt_permits(alarm, signals, used, others=1)
        expect_loss(holder, used.release)
    assert used._value == PERMITS


def queue_beside_holder(alarm: Alarm, signals: int) -> None:
    jobs: queue.Queue[int] = queue.Queue(name="jobs")

    def work() -> None:
        jobs.put_many([1, 2])
        jobs.get()
        jobs.task_done()
        block(jobs.task())

    with ThreadPoolExecutor(1) as holder:
        jobs.put(0)
        holder.submit(jobs.get).result()
        for _ in range(signals):
            alarm.interrupt(work)
            status = status_of(jobs)
            taken = status.unfinished - status.size
            assert taken == on_record(jobs), f"the group counts {taken} tasks, and the record {on_record(jobs)}"
            assert taken in {1, 2}
            jobs.task_done(taken - 1)
            jobs.clear()
            print("checked", flush=True)
        expect_loss(holder, jobs.task_done)


KINDS = {kind.__name__: kind for kind in (lock, semaphore, semaphore_beside_holder, queue_beside_holder)}

if __name__ == "__main__":
    logging.disable(logging.ERROR)  # of lost connections, and of the lost session
    _, name, count = sys.argv
    KINDS[name](Alarm(name), int(count))
