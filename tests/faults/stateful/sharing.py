# SPDX-License-Identifier: Apache-2.0
"""Comparisons in which our object starts private to the first process, and is shared partway through.

The standard library's side is told when that happens (`Scheduler.is_local`), because Ctrl-C behaves differently
before and after.
"""

import copy
import pickle
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

from dthreading._client.forking import hooks
from dthreading._client.session.calls import READ
from tests.faults.stateful.comparison import OURS, Comparison, Make, Work
from tests.faults.stateful.local_objects import ScheduledWaiter, local_objects
from tests.faults.stateful.scheduler import Worker
from tests.internals import implementation_of, is_local, is_resolved, share_now


def by_pickle(it: Any) -> Any:
    """Share the object by pickling it. A barrier with an action cannot be pickled, so it is copied."""
    return copy.copy(it) if hasattr(it, "parties") else pickle.loads(pickle.dumps(it))


def by_reading(it: Any) -> Any:
    """Share a lock by reading its `fence`, and any other object by calling a method of the shared class."""
    if hasattr(type(it), "fence"):
        assert it.fence is None or it.fence > 0
    else:
        proxy = share_now(it)
        proxy.call(*proxy.probe, READ)
    return it


def by_fork(it: Any) -> Any:
    """Share the object as the parent of a fork does. `hand_over` gives the child's copy to another process."""
    hooks._before_fork()
    return it


def parcel(objects: dict[str, Any]) -> Callable[[], dict[str, Any]]:
    """Pack the objects, and return a function with which another process unpacks them."""
    if not hasattr(objects["it"], "parties"):
        return partial(pickle.loads, pickle.dumps(objects))
    revive, arguments = objects["it"].__reduce_ex__(4)
    return lambda: {"it": revive(*arguments)}


WAYS: tuple[tuple[str, Callable[[Any], Any]], ...] = (
    ("a copy", copy.copy),
    ("a pickle", by_pickle),
    ("a look", by_reading),
    ("a fork", by_fork),
)


class SharingComparison(Comparison):
    """A comparison in which the second process has no objects until they are handed over."""

    def _surroundings(self) -> AbstractContextManager[object]:
        self.is_private = self.theirs.scheduler.is_local = True
        return local_objects(self.ours.scheduler)

    def _make_ours(self, make: Make, process_count: int) -> list[dict[str, Any]]:
        self.processes.enter(0)
        made = make(OURS, self.ours.simulation, lambda _: {})
        self.original = made["it"]
        self._local = implementation_of(self.original)  # a move replaces it in the handle, but its waiters stay
        assert self._local.is_local
        return [made, *[{}] * (process_count - 1)]

    # --- the move

    def share(self, thread: int, way: int) -> None:
        """Share the object from a thread. Sharing a private barrier waits for its action to finish."""
        how, move = WAYS[way % len(WAYS)]
        names = sorted(self.ours.objects[thread])
        name = names[way // len(WAYS) % len(names)]

        def theirs(objects: dict[str, Any], _: Any) -> None:
            with getattr(objects["it"], "_cond", nullcontext()) if self.is_private else nullcontext():
                self.is_private = self.theirs.scheduler.is_local = False

        def ours(objects: dict[str, Any], _: Any) -> None:
            self.ours.objects[thread] = {**objects, name: move(objects[name])}

        self._each(thread, f"shares {name} by {how}", theirs, ours)

    def hand_over(self, thread: int) -> None:
        """Give the threads of the other process a copy of this thread's objects."""
        parcels: list[Any] = []
        self._each(
            thread,
            "hands it over",
            lambda *_: None,
            lambda objects, _: parcels.append(parcel(objects)),
        )
        self.processes.enter(1)
        received = parcels[0]()
        self.ours.objects = [objects or received for objects in self.ours.objects]

    def _each(self, thread: int, text: str, theirs: Work, ours: Work) -> None:
        self.theirs.begin(thread, theirs)
        self.ours.begin(thread, ours)
        self._compare(f"thread {thread}: {text}")

    @property
    def is_handed_over(self) -> bool:
        """Whether all threads have the objects."""
        return all(self.ours.objects)

    @property
    def idle(self) -> list[int]:
        return [thread for thread in super().idle if self.ours.objects[thread]]

    @property
    def _at_home(self) -> list[Worker]:
        """The workers that are waiting for the lock locally."""
        return list(getattr(getattr(self._local, "lock", None), "_line", ()))

    @property
    def are_some_local(self) -> bool:
        """Whether a lock was shared while it was held, and some threads are still waiting for it locally.

        They poll, so they may get it late, or after a thread that has asked the group meanwhile.
        """
        return not is_local(self.original) and bool(self._at_home)

    def let_them_look(self) -> None:
        """Make the local waiters poll, after which they wait in the group."""
        self.ours.scheduler.expire(self._at_home)
        self._compare("those who wait locally look for the lock")

    def pass_time(self, seconds: float) -> None:
        if self.are_some_local:
            self.let_them_look()
        super().pass_time(seconds)

    @property
    def waiting(self) -> list[int]:
        """Exclude threads reacquiring a private condition's lock, which an interrupt would move to the end of its
        queue.
        """
        waiting = super().waiting
        workers, latest = self.ours.scheduler.workers, ScheduledWaiter.latest
        back = [thread for thread in waiting if workers[thread] in latest and latest[workers[thread]].comes_back]
        return waiting if len(waiting) < 2 else [thread for thread in waiting if thread not in back]

    # --- the state of our object while it is private

    def has_stale_hold(self, thread: int) -> bool:
        it = self.ours.objects[thread]["it"]
        return not is_local(it) and is_resolved(it) and super().has_stale_hold(thread)

    def is_acting(self) -> bool:
        return bool(self.theirs.simulation.gate._line)

    def race_interrupt(self, struck: int, thread: int, text: str, work: Work, *, on_the_way: bool) -> None:
        super().race_interrupt(struck, thread, text, work, on_the_way=on_the_way and not self.is_private)

    def race_timeouts(self, seconds: float, thread: int, text: str, work: Work) -> None:
        if not self.is_private:
            super().race_timeouts(seconds, thread, text, work)
            return
        for side in self.sides:
            side.scheduler.delay(seconds)
            side.begin(thread, work)
        self._compare(f"{seconds} s pass, and at their end thread {thread}: {text}")
