# SPDX-License-Identifier: Apache-2.0
"""Runs the same steps on the standard library's objects and on ours, and compares them after each step.

For every thread it compares whether it is blocked, and its call's result or exception and message. It also
compares all readable state: sizes, counts and flags.
"""

from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from types import SimpleNamespace
from typing import Any

import dthreading
import dthreading.queue
from dthreading._client.naming.names import Name
from dthreading.wire.messages import Lifetime
from tests.faults.stateful.reference import reference
from tests.faults.stateful.scheduler import ScheduledLock, Scheduler, Worker
from tests.faults.stateful.stepped_client import processes
from tests.internals import hold_record, replicated_object, set_name, target_of

OURS = SimpleNamespace(
    **{
        name: getattr(dthreading, name)
        for name in ("Lock", "RLock", "Condition", "Semaphore", "BoundedSemaphore", "Event", "Barrier")
    },
    **{name: getattr(dthreading.queue, name) for name in ("Queue", "LifoQueue", "PriorityQueue", "SimpleQueue")},
)

Work = Callable[[dict[str, Any], "Simulation"], Any]

compared = [0]
"""The number of steps compared so far in this process."""


class Simulation:
    """The state besides the primitives that a program can reach, on either side. An action may wait at the gate."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.gate = ScheduledLock(scheduler)
        self.actions = 0
        self.action_fails = False
        self.flag = False

    def action(self) -> None:
        self.actions += 1
        with self.gate:
            pass
        if self.action_fails:
            raise ZeroDivisionError("the action failed")


Make = Callable[[Any, Simulation, Callable[[str], dict[str, Any]]], dict[str, Any]]
"""Makes the objects, keyed by the names that steps use, from the module, the simulation and a naming function."""


class Side:
    """One side of the comparison: the standard library's or ours."""

    def __init__(self, threads: int) -> None:
        self.scheduler = Scheduler(threads)
        self.simulation = Simulation(self.scheduler)
        self.objects: list[dict[str, Any]] = []
        """For each thread, the objects of its process."""

    def begin(self, thread: int, work: Callable[[dict[str, Any], Simulation], Any]) -> None:
        self.scheduler.begin(self.scheduler.workers[thread], lambda: work(self.objects[thread], self.simulation))

    def state(self, thread: int) -> tuple[Any, ...]:
        worker = self.scheduler.workers[thread]
        return ("waits",) if self.scheduler.is_waiting(worker) else worker.outcome


class Comparison:
    """Both sides, each with `threads` threads. On our side these belong to `process_count` processes."""

    def __init__(self, threads: int, process_count: int, make: Make, reads: Callable[[dict[str, Any]], Any]) -> None:
        self.threads = range(threads)
        self._reads = reads
        self._stack = ExitStack()
        self.theirs = Side(threads)
        self.theirs.objects = [make(reference(self.theirs.scheduler), self.theirs.simulation, lambda _: {})] * threads
        self._stack.callback(self.theirs.scheduler.end)
        self.ours = Side(threads)
        self._stack.enter_context(self._surroundings())
        self.processes = self._stack.enter_context(processes(self.ours.scheduler, process_count))
        made = self._make_ours(make, process_count)
        self.ours.objects = [made[thread % process_count] for thread in self.threads]
        place = {worker: thread % process_count for thread, worker in enumerate(self.ours.scheduler.workers)}
        self.ours.scheduler.on_turn = lambda worker: self._enter(place, worker)
        self.story: list[str] = []

    def _surroundings(self) -> AbstractContextManager[object]:
        """Return the context in which our objects are created and used."""
        return nullcontext()

    def _make_ours(self, make: Make, process_count: int) -> list[dict[str, Any]]:
        """Create our objects for each process."""

        def make_shared() -> dict[str, Any]:
            objects = make(OURS, self.ours.simulation, lambda name: {"name": name})
            it = objects["it"]
            if it._dthreading_kind in {"Lock", "Semaphore", "BoundedSemaphore"}:
                # Only without a name do these let anybody release, as the standard library's do.
                set_name(it, Name("it", Lifetime.AUTOMATIC))
            return objects

        return [self.processes.make(process, make_shared) for process in range(process_count)]

    def _enter(self, place: dict[Worker, int], worker: Worker) -> None:
        self.processes.enter(place[worker])

    @property
    def sides(self) -> tuple[Side, Side]:
        return self.theirs, self.ours

    def has_stale_hold(self, thread: int) -> bool:
        """Return whether the thread's process has a recorded hold on a Lock that another process has since released.

        Releasing such a hold raises LockLost and changes nothing, whereas the standard library, which does not track a
        Lock's holder, would release the current one. The difference is intended, so it is not compared.
        """
        it = self.ours.objects[thread]["it"]
        if it._dthreading_kind != "Lock":
            return False
        lock = replicated_object(self.processes.group, it)
        return lock is not None and any(hold.fence != lock.fence for hold in hold_record(it).every_hold())

    def is_acting(self) -> bool:
        """Return whether a barrier's action is running."""
        it = self.ours.objects[0]["it"]
        found = self.processes.group.machine.find(target_of(it).namespace, "it")
        return it._dthreading_kind == "Barrier" and found is not None and found.runner is not None

    @property
    def may_act_for_long(self) -> bool:
        """Return whether a barrier's action would wait at the gate, which would block a thread that was just
        interrupted.
        """
        return self.theirs.simulation.gate.locked()

    @property
    def idle(self) -> list[int]:
        """The threads that can be given a step."""
        return [thread for thread in self.threads if self.theirs.state(thread) != ("waits",)]

    def step(self, thread: int, text: str, work: Callable[[dict[str, Any], Simulation], Any]) -> None:
        """Run a step in a thread on both sides, and compare."""
        for side in self.sides:
            side.begin(thread, work)
        self._compare(f"thread {thread}: {text}")

    def everywhere(self, text: str, act: Callable[[Side], Any]) -> None:
        """Apply an event to both sides, and compare."""
        for side in self.sides:
            act(side)
            side.scheduler.settle()
        self._compare(text)

    def pass_time(self, seconds: float) -> None:
        """Advance both clocks."""
        self.everywhere(f"{seconds} s pass", lambda side: side.scheduler.pass_time(seconds))

    # --- interrupts during a call

    @property
    def waiting(self) -> list[int]:
        """The threads that can be interrupted: the waiting ones, unless a barrier's action is running."""
        if self.is_acting():
            return []
        return [thread for thread in self.threads if self.theirs.state(thread) == ("waits",)]

    def interrupt(self, thread: int) -> None:
        """Raise KeyboardInterrupt in a waiting thread."""
        self.everywhere(
            f"Ctrl-C in thread {thread}", lambda side: side.scheduler.interrupt(side.scheduler.workers[thread])
        )

    def race_interrupt(self, struck: int, thread: int, text: str, work: Work, *, on_the_way: bool) -> None:
        """Interrupt `struck` while `thread` does something that may wake it.

        Args:
            struck: the waiting thread.
            thread: the thread that runs `work` on both sides, before the interrupt has any visible effect.
            text: a description of `work`.
            work: the step to run.
            on_the_way: whether `struck` has left and its withdrawal is in flight; otherwise it has not run yet.

        """
        for side in self.sides:
            worker = side.scheduler.workers[struck]
            if on_the_way and side is self.ours:
                self.processes.group.on_the_way = deque()
                side.scheduler.interrupt(worker)
                side.scheduler.settle()
            else:
                side.scheduler.arm_interrupt(worker)
            side.begin(thread, work)
            if side is self.ours:
                self.processes.group.arrive()
            if side.scheduler.has_pending_interrupt(worker) and side.scheduler.is_waiting(worker):
                side.scheduler.interrupt(worker)
            side.scheduler.settle()
        how = "which is on its way" if on_the_way else "before its turn"
        self._compare(f"Ctrl-C in thread {struck}, {how}, and thread {thread}: {text}")

    def race_timeouts(self, seconds: float, thread: int, text: str, work: Work) -> None:
        """Advance the clocks, and run a step in `thread` before the timeouts have any visible effect."""
        self.theirs.scheduler.delay(seconds)
        self.theirs.begin(thread, work)
        self.processes.group.on_the_way = deque()
        self.ours.scheduler.pass_time(seconds)
        self.ours.begin(thread, work)
        self.processes.group.arrive()
        self.ours.scheduler.settle()
        self._compare(f"{seconds} s pass, and at their end thread {thread}: {text}")

    def restore(self) -> None:
        """Restart our replica from its snapshot."""
        self.processes.group.begin_again()
        self._compare("the replica restarts from its snapshot")

    def _compare(self, text: str) -> None:
        compared[0] += 1
        self.processes.enter(0)
        seen = [
            ([side.state(thread) for thread in self.threads], self._reads(side.objects[0]), side.simulation.actions)
            for side in self.sides
        ]
        self.story.append(f"{text}: {seen[1]}")
        if seen[0] != seen[1]:
            story = "\n    ".join(self.story)
            raise AssertionError(
                f"after\n    {story}\nthe standard library has\n    {seen[0]}\nand we have\n    {seen[1]}"
            )

    def end(self) -> None:
        """End all threads and processes."""
        self._stack.close()
