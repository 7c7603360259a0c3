# SPDX-License-Identifier: Apache-2.0
"""Gives the same random calls to all our queues and to the standard library's, and compares results and exceptions.

No call waits here; `tests/faults/stateful` compares waiting threads. Each known difference is in the ledger.
"""

import asyncio as stdlib_asyncio
import copy
import inspect
import math
import queue as stdlib
import random

import pytest

from compat.stdlib.ledger import DIFFERENCES, difference
from dthreading import asyncio, queue
from tests.internals import twin_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

SEEDS = 4
CALLS = 60
HOUR = 3600
KINDS = ["Queue", "LifoQueue", "PriorityQueue"]
SHARINGS = ["private", "shared", "moved"]


class Player:
    """Makes calls on one queue, of threads or of tasks, and keeps its open blocks."""

    def __init__(self, jobs):
        self.jobs, self.blocks = jobs, []
        self.is_async = isinstance(jobs, stdlib_asyncio.Queue)
        self.was_done_early = False
        """Whether `task_done` was ever called for an item that was still queued."""

    async def play(self, name, *arguments):
        """Return the result, or the name that the exception has in `queue` and its count of items put."""
        try:
            result = (getattr(self, name, None) or getattr(self.jobs, name))(*arguments)
            return await result if inspect.isawaitable(result) else result
        except Exception as error:
            return type(error).__name__.removeprefix("Queue"), getattr(error, "put", None)

    def state(self):
        jobs = self.jobs
        if not hasattr(jobs, "maxsize"):
            return jobs.qsize(), jobs.empty()
        counted = twin_of(jobs)
        unfinished = counted._unfinished_tasks if hasattr(counted, "_unfinished_tasks") else counted.unfinished_tasks
        size = jobs.qsize()
        self.was_done_early |= unfinished < size
        return size, jobs.empty(), jobs.full(), jobs.maxsize, unfinished

    def put_later(self, items, hours):
        return self.jobs.put_many(items, False, delay=hours * HOUR)

    async def enter(self, most):
        manager = self.jobs.tasks(most, False)
        items = await manager.__aenter__() if self.is_async else manager.__enter__()
        self.blocks.append(manager)
        return items

    def leave(self, index, error):
        manager = self.blocks.pop(index % len(self.blocks))
        return (manager.__aexit__ if self.is_async else manager.__exit__)(error, None, None)


def oracle(kind, maxsize):
    """The standard library's queue, with our methods for batches written as the loops that they stand for."""
    if kind == "SimpleQueue":
        return stdlib.SimpleQueue()

    class Oracle(getattr(stdlib, kind)):
        def put_many(self, items, block):
            for count, item in enumerate(items):
                try:
                    self.put(item, block)
                except Exception as error:
                    error.put = count
                    raise

        def get_many(self, most, block):
            return [self.get(block) for _ in range(max(1, min(most, self.qsize())))]

        def task_done(self, n=1):
            if n > self.unfinished_tasks:
                raise ValueError
            for _ in range(n):
                super().task_done()

        def resize(self, maxsize):
            self.maxsize = maxsize

    return Oracle(maxsize)


def make(module, kind, sharing, maxsize, seed):
    name = f"{module.__name__} {seed}" if sharing == "shared" else None
    return getattr(module, kind)(*() if kind == "SimpleQueue" else (maxsize,), name=name)


def choose_call(rng, step, reference, *, has_timeouts):
    """Return a call that the standard library can answer, and that does not wait in the reference's present state."""
    jobs, items = reference.jobs, [(rng.randrange(4), step, number) for number in range(rng.randrange(1, 4))]
    calls = [("put_nowait", items[0]), ("get_nowait",), ("state",)] * 2
    calls += [("get",)] * (not jobs.empty())
    if has_timeouts:
        options = rng.choice([(False, None), (False, -1), (True, -1), (True, 0), (True, 1e-6)])
        calls += [("put", items[0], *options), ("get", *options)]
    if not hasattr(jobs, "maxsize"):
        return rng.choice(calls)
    calls += [("put", items[0])] * (not jobs.full())
    calls += [("join",)] * (not reference.state()[-1])
    calls += [("put_many", items, False), ("get_many", rng.randrange(1, 4), False)]
    most = 1 if reference.was_done_early and difference("queue", "unanswered_task_done") else 3
    calls += [("task_done",), ("task_done", rng.randint(0, most)), ("resize", rng.randrange(-1, 5))]
    if hasattr(jobs, "shutdown") and rng.random() < 0.2:
        calls.append(("shutdown", rng.random() < 0.5))
    return rng.choice(calls)


async def compare(reference, ours, choose, moves_at):
    story = []
    for step in range(CALLS):
        if step == moves_at:
            copy.copy(ours.jobs)
            story.append("moved")
        for call in (choose(step), ("state",)):
            story.append(call)
            assert await ours.play(*call) == await reference.play(*call), story
    while ours.blocks:
        assert await ours.play("leave", 0, None) == await reference.play("leave", 0, None), story


@pytest.mark.parametrize("sharing", SHARINGS)
@pytest.mark.parametrize(
    ("module", "kind"), [*((module, kind) for module in (queue, asyncio) for kind in KINDS), (queue, "SimpleQueue")]
)
def test_queue_agrees_with_standard_library(module, kind, sharing):
    for seed in range(SEEDS):
        rng = random.Random(seed)
        maxsize = rng.choice([0, 1, 3])
        reference, ours = Player(oracle(kind, maxsize)), Player(make(module, kind, sharing, maxsize, seed))

        def choose(step, rng=rng, reference=reference):
            return choose_call(rng, step, reference, has_timeouts=module is queue)

        asyncio.run(compare(reference, ours, choose, rng.randrange(CALLS) if sharing == "moved" else None))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("module", "sharing"),
    [(queue, "private"), (queue, "moved"), *((asyncio, sharing) for sharing in SHARINGS)],
)
def test_blocks_agree_with_those_of_shared_queue(module, kind, sharing):
    """The standard library has no blocks."""
    for seed in range(SEEDS):
        rng = random.Random(seed)
        maxsize, moves_at = rng.choice([0, 3]), rng.randrange(CALLS) if sharing == "moved" else None
        reference = Player(make(queue, kind, "shared", maxsize, seed))

        def choose(step, rng=rng, reference=reference, moves_at=moves_at):
            if rng.random() < 0.5:
                call = choose_call(rng, step, reference, has_timeouts=False)
                is_early = call[0] == "task_done" and reference.blocks  # a shared queue knows who has taken what
                return ("state",) if is_early or (call[0] == "put" and reference.jobs.is_shutdown) else call
            if reference.blocks and rng.random() < 0.8:
                fails = rng.random() < 0.8 and (moves_at is None or step >= moves_at)  # a move restarts the counts
                return "leave", rng.randrange(9), KeyError if fails else None
            return "enter", rng.randrange(1, 3)

        asyncio.run(compare(reference, Player(make(module, kind, sharing, maxsize, seed)), choose, moves_at))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("module", "sharing"), [(queue, "private"), (asyncio, "private"), (asyncio, "moved")])
def test_delays_agree_with_those_of_shared_queue(module, kind, sharing, advance_clocks):
    for seed in range(SEEDS):
        rng = random.Random(seed)
        maxsize, moves_at = rng.choice([0, 6]), rng.randrange(CALLS) if sharing == "moved" else None
        reference = Player(make(queue, kind, "shared", maxsize, seed))

        def choose(step, rng=rng, reference=reference, moves_at=moves_at):
            if reference.blocks:  # before the clock moves, which ends the session
                return "leave", 0, KeyError if rng.random() < 0.6 and step > (moves_at or 0) else None
            if rng.random() < 0.3:
                advance_clocks(HOUR)
                return "peek", 9
            items = [(rng.randrange(4), step, number) for number in range(rng.randrange(1, 4))]
            calls = [("put_later", items, rng.choice([0, 0.5, 1.6])), ("enter", 1)] * 8
            return rng.choice([*calls, ("clear",), *[("shutdown", rng.random() < 0.5)] * (step > CALLS / 2)])

        asyncio.run(compare(reference, Player(make(module, kind, sharing, maxsize, seed)), choose, moves_at))


# --- the known differences: for each, a use of a shared queue, and its outcomes there and in the standard library


def identity_of_item(jobs):
    item = []
    jobs.put(item)
    return jobs.get() is item


def tie(jobs):
    jobs.put((1, {"first": 1}))
    jobs.put((1, {"second": 2}))
    return jobs.get()


def rounded_maxsize(jobs):
    jobs.maxsize = 2.5
    return jobs.maxsize


def endless_timeout(jobs):
    jobs.put(1)
    return jobs.get(timeout=math.inf)


KNOWN = {
    "copied_item": (identity_of_item, False, True),
    "internals": (lambda jobs: jobs.queue.append(1), AttributeError, None),
    "priority_order": (tie, (1, {"first": 1}), TypeError),
    "rounded_maxsize": (rounded_maxsize, 3, 2.5),
    "endless_timeout": (endless_timeout, OverflowError, 1),
}
NEED_OTHER_PROCESSES = {"lost_tasks", "unanswered_task_done"}


def outcome(use, jobs):
    try:
        return use(jobs)
    except Exception as error:
        return type(error)


@pytest.mark.parametrize("name", [name for name in DIFFERENCES["queue"] if name not in NEED_OTHER_PROCESSES])
def test_known_difference_still_exists(name):
    use, ours, theirs = KNOWN[name]
    found = outcome(use, queue.PriorityQueue(name="jobs")), outcome(use, stdlib.PriorityQueue())
    assert found == (ours, theirs), difference("queue", name)
