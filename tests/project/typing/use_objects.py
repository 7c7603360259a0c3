# SPDX-License-Identifier: Apache-2.0
"""Replicated classes as users write them, with their annotations. Checked by mypy --strict, never run."""

from dataclasses import dataclass
from datetime import datetime
from typing import assert_type

from dthreading.objects import at, caller, left, named, reads, replicated, reset, then, when, within
from dthreading.objects.ready import Counter, Election


@dataclass
class Job:
    id: int


@replicated
class Jobs:
    def __init__(self, seconds: float = 60) -> None:
        self.waiting: list[Job] = []
        self.ends: datetime | None = None

    def put(self, job: Job) -> int:
        self.waiting.append(job)
        return len(self.waiting)

    @when(lambda self: self.waiting)
    def take(self) -> Job:
        return self.waiting.pop()

    @when(lambda self, job: job in self.waiting)
    def wait_for(self, job: Job) -> None: ...

    @when(lambda self, *, least: len(self.waiting) >= least)
    def many(self, *, least: int = 3) -> None: ...

    def _ready(self) -> bool:
        return bool(self.waiting)

    @when(_ready)
    def peek(self) -> Job:
        return self.waiting[0]

    @reads
    def size(self) -> int:
        return len(self.waiting)

    @left
    def _left(self, who: str) -> None: ...

    @at(lambda self: self.ends)
    def _late(self) -> None: ...

    @property
    def first(self) -> Job | None:
        return self.waiting[0] if self.waiting else None

    def swap(self, job: Job) -> Job:
        self.put(job)
        return then(self.take)


@replicated(version=2)
class Box[T]:
    def __init__(self, *things: T) -> None:
        self.things = list(things)

    def put(self, thing: T) -> None:
        self.things.append(thing)

    def get(self) -> T:
        return self.things[0]


jobs = named("jobs", Jobs, seconds=30)
assert_type(jobs, Jobs)
assert_type(jobs.put(Job(1)), int)
assert_type(jobs.take(), Job)
assert_type(within(5, jobs.take), Job)
assert_type(within(5, jobs.put, Job(2)), int)
assert_type(jobs.first, Job | None)
assert_type(Jobs(), Jobs)
box = named("box", Box[int], 1, 2)
assert_type(box.get(), int)
other = named("other", Box[str])
assert_type(other.get(), str)
assert_type(named("c", Counter).add(), int)
reset(jobs)
who: str = caller()


@dataclass
class Service:
    jobs: Jobs
    box: Box[int]


Service(jobs, box).jobs.put(Job(3))

election = named("leader", Election)
with election.leading("a", timeout=5) as fence:
    assert_type(fence, int)


async def lead() -> int:
    async with election.leading() as fence:
        return fence


# These lines must be errors.
jobs.put(3)  # type: ignore[arg-type]
named("jobs", Jobs, minutes=3)  # type: ignore[call-arg]
named("jobs", Jobs, "a")  # type: ignore[arg-type]
within(5, jobs.put, 3)  # type: ignore[arg-type]
named(Jobs)  # type: ignore[call-arg, arg-type]
election.leading(timeout="5")  # type: ignore[arg-type]
