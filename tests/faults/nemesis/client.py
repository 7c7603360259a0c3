# SPDX-License-Identifier: Apache-2.0
"""One client process of the nemesis test: `python -m tests.faults.nemesis.client LABEL FOLDER SEED`.

Its threads use all kinds of objects in turn, and continue after every documented error. Each call and result is
journalled at once. Every few seconds all clients switch to new objects, named after the time, so that each
object's history is short enough to check.

A thread that waits without a timeout has first supplied what it waits for, so none may be left waiting at the
end.
"""

import asyncio
import contextlib
import faulthandler
import os
import queue as plain_queue
import random
import sys
import threading as plain
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import dthreading as threading
from dthreading import queue
from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, OutcomeUnknown
from dthreading.objects import named, within
from dthreading.objects.ready import Counter, Election, Stack
from dthreading.testing.history import History
from dthreading.testing.resource import Outdated, Resource
from tests.faults.nemesis import coroutines, deletions, transactions

ROUND_S: Final = 9.0
"""How long all clients use the same objects: three leases, so that others meet what a lost session leaves behind."""
THREADS: Final = 8
PERMITS: Final = 2
PARTIES: Final = 2
TABLES: Final = 4
"""The number of independent sets of objects, so that a slow holder blocks only a few clients and histories stay short.
"""
LINGERS: Final = 0.1
"""The probability that a holder keeps what it has for a while."""


def present_round() -> int:
    """Return the number of the current round, which is the same in all processes of a machine."""
    return int(time.monotonic() / ROUND_S)


class Table:
    """Objects that are used together."""

    def __init__(self, number: str, history: History, folder: Path) -> None:
        def watch(proxy: Any, *made_with: Any) -> Any:
            return history.watch(proxy, made_with=made_with)

        self.number = number
        self.lock = watch(threading.Lock(name=f"lock {number}"))
        self.rlock = watch(threading.RLock(name=f"rlock {number}"))
        self.changed = watch(threading.Condition(name=f"changed {number}"))
        self.permits = watch(threading.Semaphore(PERMITS, name=f"permits {number}"), PERMITS)
        self.bounded = watch(threading.BoundedSemaphore(PERMITS, name=f"bounded {number}"), PERMITS)
        self.event = watch(threading.Event(name=f"event {number}"))
        self.meeting = watch(threading.Barrier(PARTIES, name=f"meeting {number}"), PARTIES, False, None)
        self.queues = [
            watch(queue.Queue(name=f"queue {number}"), 0, False),
            watch(queue.Queue(name=f"redelivered {number}", redeliver=True), 0, True),
            watch(queue.LifoQueue(name=f"pile {number}"), 0, False),
            watch(queue.PriorityQueue(name=f"best {number}"), 0, False),
            watch(queue.SimpleQueue(name=f"simple {number}")),
        ]
        self.counter = watch(named(f"counter {number}", Counter))
        self.stack = watch(named(f"stack {number}", Stack))
        self.election = watch(named(f"election {number}", Election))
        self.store = Resource(folder / f"store {number}", 0)


class Round:
    """The objects of one round."""

    def __init__(self, number: int, history: History, folder: Path) -> None:
        self.tables = [Table(f"{number}-{table}", history, folder) for table in range(TABLES)]
        self.over = history.watch(threading.Event(name=f"over {number}"), made_with=())


class Client:
    """The threads of a client process and the history that they record."""

    def __init__(self, label: str, folder: Path, seed: str) -> None:
        self.label = label
        self.folder = folder
        self.seed = seed
        self.history = History(label, folder / f"{label}.journal")
        self.ending = plain.Event()
        self.rounds: dict[int, Round] = {}
        self.opening = plain.Lock()
        self.awaited = present_round()
        self.items = 0
        self.joined: dict[str, Any] = {}
        """The queues that a thread of this process is joining."""

    def run(self) -> None:
        """Work until a line arrives on standard input, then wait for every thread."""
        workers = [plain.Thread(target=self.guarded, args=(self.work,), name=f"worker {n}") for n in range(THREADS)]
        workers.append(plain.Thread(target=self.guarded, args=(self.transact,), name="transactions"))
        workers.append(plain.Thread(target=self.guarded, args=(self.run_tasks,), name="coroutines"))
        workers.append(plain.Thread(target=self.guarded, args=(self.delete,), name="deletions"))
        waiter = plain.Thread(target=self.guarded, args=(self.wait_for_rounds,), name="waiter")
        sweeper = plain.Thread(target=self.guarded, args=(self.sweep,), name="sweeper", daemon=True)
        for thread in (*workers, waiter, sweeper):
            thread.start()
        print("busy", flush=True)
        sys.stdin.readline()
        self.ending.set()
        for thread in workers:
            thread.join()
        while waiter.is_alive():
            self.retry_until_known(self.round(self.awaited).over.set)
            waiter.join(0.2)
        print("done", flush=True)

    def guarded(self, what: Callable[[], None]) -> None:
        """Run a function, and exit the process if it raises an undocumented error."""
        try:
            what()
        except BaseException:
            (self.folder / f"{self.label}.failure").write_text(traceback.format_exc())
            os._exit(1)

    def round(self, number: int) -> Round:
        """Return the objects of a round. The first thread to reach it marks the previous round as over."""
        with self.opening:
            known = number in self.rounds
            if not known:
                self.rounds[number] = Round(number, self.history, self.folder)
        if not known and number - 1 in self.rounds:
            self.retry_until_known(self.rounds[number - 1].over.set)
        return self.rounds[number]

    def retry_until_known(self, call: Callable[[], object]) -> None:
        """Repeat an idempotent call until its outcome is known."""
        while True:
            with contextlib.suppress(OutcomeUnknown, GroupUnreachable):
                call()
                return

    def wait_for_rounds(self) -> None:
        """Wait for the end of each round, to exercise long waits during faults."""
        while not self.ending.is_set():
            self.awaited = present_round()
            self.round(self.awaited).over.wait()

    def sweep(self) -> None:
        """Drain the queues that are being joined, since an item can be requeued when its getter's session ends."""
        while True:
            time.sleep(1)
            for jobs in list(self.joined.values()):
                with contextlib.suppress(DThreadingError, plain_queue.Empty):
                    jobs.get(False)
                    jobs.task_done()

    # --- the work

    def transact(self) -> None:
        transactions.run(self.label, self.folder, random.Random(f"{self.seed} {self.label}"), self.ending)

    def delete(self) -> None:
        deletions.run(self.label, random.Random(f"{self.seed} {self.label} deletions"), self.ending)

    def run_tasks(self) -> None:
        rng = random.Random(f"{self.seed} {self.label} tasks")
        asyncio.run(coroutines.Tasks(self.label, self.folder, rng, self.ending).run())

    def work(self) -> None:
        rng = random.Random(f"{self.seed} {self.label} {plain.current_thread().name}")
        actions = [
            self.count, self.count, self.enter, self.enter_twice, self.try_to_enter, self.tell_changes,
            self.take_permits, self.take_permits, self.raise_flags, self.meet, self.send, self.send, self.send,
            self.finish_jobs, self.use_objects, self.lead,
        ]  # fmt: skip
        while not self.ending.is_set():
            action = rng.choice(actions)
            # These errors are about the group. The history checker decides whether they were allowed.
            with contextlib.suppress(DThreadingError):
                action(rng.choice(self.round(present_round()).tables), rng)

    def count(self, now: Table, rng: random.Random) -> None:
        """Increment a counter that is guarded by a fence, so that the resource detects a stale writer."""
        with contextlib.suppress(Outdated), now.lock:
            fence = now.lock.fence
            value = now.store.read(fence)
            self.linger(rng)
            now.store.write(value + 1, fence)

    def linger(self, rng: random.Random) -> None:
        """Occasionally sleep while holding something, so that the process may be killed with it."""
        if rng.random() < LINGERS:
            time.sleep(rng.random())

    def enter(self, now: Table, rng: random.Random) -> None:
        with now.lock:
            self.linger(rng)

    def enter_twice(self, now: Table, rng: random.Random) -> None:
        with now.rlock:
            self.linger(rng)
            with now.rlock:
                pass

    def try_to_enter(self, now: Table, rng: random.Random) -> None:
        lock = rng.choice((now.lock, now.rlock, now.permits, now.bounded))
        if lock.acquire(False) if rng.random() < 0.3 else lock.acquire(timeout=rng.random()):
            lock.release()

    def tell_changes(self, now: Table, rng: random.Random) -> None:
        with now.changed:
            match rng.randrange(4):
                case 0:
                    now.changed.notify_all()
                case 1:
                    now.changed.notify()
                case _:
                    now.changed.wait(rng.random() * 0.5)

    def take_permits(self, now: Table, rng: random.Random) -> None:
        with rng.choice((now.permits, now.bounded)):
            self.linger(rng)

    def raise_flags(self, now: Table, rng: random.Random) -> None:
        match rng.randrange(4):
            case 0:
                now.event.set()
            case 1:
                now.event.clear()
            case 2:
                now.event.is_set()
            case _:
                now.event.wait(rng.random() * 0.3)

    def meet(self, now: Table, rng: random.Random) -> None:
        try:
            now.meeting.wait(0.1 + rng.random())
        except plain.BrokenBarrierError:
            now.meeting.reset()

    def send(self, now: Table, rng: random.Random) -> None:
        """Put an item and then get one, so that there is always an item to get."""
        line = rng.choice(now.queues)
        self.retry_until_known(lambda: line.put(self.item(rng)))
        if rng.random() < 0.2:
            with contextlib.suppress(plain_queue.Empty):
                line.get(False) if rng.random() < 0.5 else line.get(timeout=rng.random())
                self.done(line)
        else:
            line.get()
            self.linger(rng)
            self.done(line)

    def done(self, line: Any) -> None:
        if type(line.watched) is not queue.SimpleQueue:
            line.task_done()

    def item(self, rng: random.Random) -> list[Any]:
        self.items += 1
        return [rng.randrange(5), f"{self.label} {plain.current_thread().name} {self.items}"]

    def finish_jobs(self, now: Table, rng: random.Random) -> None:
        """Fill, drain and join a queue of this thread's own. It is not joined if the number of tasks is uncertain."""
        self.items += 1
        name = f"jobs {now.number} {self.label} {plain.current_thread().name} {self.items}"
        jobs: Any = self.history.watch(queue.Queue(name=name), made_with=(0, False))
        for _ in range(2):
            jobs.put(self.item(rng))
        for _ in range(2):
            jobs.get()
            with contextlib.suppress(LockLost, OutcomeUnknown):  # the task no longer belongs to this session
                jobs.task_done()
        self.joined[name] = jobs
        try:
            jobs.join()
        finally:
            del self.joined[name]

    def use_objects(self, now: Table, rng: random.Random) -> None:
        match rng.randrange(3):
            case 0:
                now.counter.add(rng.randrange(1, 9))
            case 1:
                now.counter.value()
            case _:
                self.retry_until_known(lambda: now.stack.push(self.item(rng)))
                if rng.random() < 0.3:
                    with contextlib.suppress(TimeoutError):
                        within(rng.random(), now.stack.pop)
                else:
                    now.stack.pop()

    def lead(self, now: Table, rng: random.Random) -> None:
        now.election.lead(self.label)
        self.linger(rng)
        self.retry_until_known(now.election.resign)


if __name__ == "__main__":
    faulthandler.enable()  # a stuck client prints its stacks on SIGABRT
    Client(sys.argv[1], Path(sys.argv[2]), sys.argv[3]).run()
