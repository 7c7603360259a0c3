# SPDX-License-Identifier: Apache-2.0
"""Compares the order of a lane with a model that has only the sentences of docs/reference-queues.md.

The other models follow the replicas' design, with serials and held items, and so can share their mistakes. Here a lane
is a plain list, and each step quotes the manual.
"""

import random
from dataclasses import dataclass
from queue import Empty

import pytest

from dthreading.wire.versions import LANE_PLACES_SINCE
from replicas.machine.core import Machine
from tests.replicas.machine.harness import bench_of
from tests.replicas.objects.queues.test_delays import SECOND, advance
from tests.replicas.objects.queues.test_labels import put, take

IDS = [b"", b"a", b"b", b"c"]
MAX_DELIVERIES = 3
ENDINGS = ["succeeds", "raises", "raises", "postpones", "fails"]


@dataclass(eq=False)
class Job:
    body: bytes
    id: bytes
    state: str = "waiting"  # or "running", "resting" (it waits for a retry, or is postponed), "delayed" or "failed"
    failures: int = 0


class Lane:
    """The model."""

    def __init__(self, limit: int, has_retry_delay: bool) -> None:
        self.limit, self.has_retry_delay = limit, has_retry_delay
        self.jobs: list[Job] = []
        """The jobs that have joined the lane, in their order."""
        self.outside: list[Job] = []
        """The delayed and the failed jobs."""

    def find(self, job_id: bytes, *states: str) -> Job | None:
        return next((job for job in self.jobs + self.outside if job.id == job_id != b"" and job.state in states), None)

    def remove(self, job: Job | None) -> None:
        self.jobs = [other for other in self.jobs if other is not job]
        self.outside = [other for other in self.outside if other is not job]

    def cancel(self, job_id: bytes) -> None:
        # "`cancel(id)` also removes a failed item, but never stops a running one."
        self.remove(self.find(job_id, "waiting", "resting", "delayed", "failed"))

    def put(self, job: Job) -> None:
        # "A replacement takes the place of an item of its lane that is waiting, waits for a retry, or is postponed."
        if job.state == "waiting" and (former := self.find(job.id, "waiting", "resting")):
            self.jobs[self.jobs.index(former)] = job
            return
        # "An item that is put with a `delay` joins its lane when it is due, even if it is a replacement."
        # "A put with that id removes it from `failed`."
        self.cancel(job.id)
        (self.jobs if job.state == "waiting" else self.outside).append(job)

    def start(self) -> Job | None:
        # "An item that waits for a retry, or is postponed, keeps its place and counts as under way."
        if 0 < self.limit <= sum(job.state != "waiting" for job in self.jobs):
            return None
        # "While a replacement waits for the running item, later items of its lane pass it if `lane_limit` allows."
        job = next((job for job in self.jobs if job.state == "waiting" and not self.find(job.id, "running")), None)
        if job is not None:
            job.state = "running"
        return job

    def end(self, job: Job, ending: str) -> None:
        job.failures += ending == "raises"
        if ending == "succeeds":
            self.remove(job)
        elif replacement := self.find(job.id, "waiting"):
            # "The replacement of a running item joins the lane's end, and inherits its place unless it succeeds."
            self.remove(replacement)
            self.jobs[self.jobs.index(job)] = replacement
        elif self.find(job.id, "delayed"):
            self.remove(job)  # "A running item that is replaced neither comes back nor moves to `failed`"
        elif ending == "fails" or job.failures == MAX_DELIVERIES:
            self.remove(job)  # "After it has moved to `failed`, the lane goes on,"
            self.outside.append(Job(job.body, job.id, "failed"))
        else:
            job.state = "resting" if ending == "postpones" or self.has_retry_delay else "waiting"

    def join(self, state: str) -> None:
        """Moves the delayed or the failed jobs to the lane's end, as when they are due, or after `retry_failed`."""
        for job in [job for job in self.outside if job.state == state]:
            self.remove(job)
            self.jobs.append(Job(job.body, job.id))

    def let_time_pass(self) -> None:
        self.join("delayed")
        for job in self.jobs:
            job.state = "waiting" if job.state == "resting" else job.state


def compare(seed: int) -> None:
    """Makes random calls at the model and at a queue, which must start the same jobs."""
    rng = random.Random(seed)
    lane = Lane(limit=(1, 2, 0)[seed % 3], has_retry_delay=seed % 2 == 0)
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, False, MAX_DELIVERIES, 1.0 if lane.has_retry_delay else None)
    running: dict[int, Job] = {}
    steps = {"put": 8, "take": 10, "end": 8, "cancel": 1, "wait": 2, "retry": 1, "snapshot": 2}
    for number, step in enumerate(rng.choices([*steps], [*steps.values()], k=120), 2):
        if step == "put":
            job = Job(b"%d" % number, rng.choice(IDS), rng.choice(["waiting"] * 5 + ["delayed"]))
            delay_us = SECOND if job.state == "delayed" else 0
            jobs.put_labelled(True, job.body, None, 1, delay_us, (job.id, b"lane", lane.limit, bool(job.id)))
            lane.put(job)
        elif step == "take":
            try:
                bodies = take(jobs, number)
            except Empty:
                bodies = []
            started = lane.start()
            assert bodies == ([started.body] if started else []), f"step {number}"
            if started:
                running[number] = started
        elif step == "end" and running:
            block, ending = rng.choice([*running]), rng.choice(ENDINGS)
            lane.end(running.pop(block), ending)
            if ending == "postpones":
                jobs.postpone_block(block, 0, SECOND)
            elif ending == "fails":
                jobs.reject_block(block, 0, "no")
            else:
                jobs.end_block(block, 0, ending == "succeeds")
        elif step == "cancel":
            jobs.cancel_item(job_id := rng.choice(IDS[1:]))
            lane.cancel(job_id)
        elif step == "wait":
            advance(bench)  # starts the delays
            advance(bench, 100 * SECOND)
            lane.let_time_pass()
        elif step == "retry":
            jobs.retry_failed(-1)
            lane.join("failed")
        elif step == "snapshot":
            bench.machine = Machine.restore([bench.machine.dump()])
        assert jobs.qsize() == sum(job.state == "waiting" for job in lane.jobs)


@pytest.mark.no_twins
@pytest.mark.parametrize("seed", [*range(30), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(30, 120))])
def test_lane_starts_its_jobs_as_the_manual_says(seed: int) -> None:
    compare(seed)


@pytest.mark.parametrize(("version", "order"), [(LANE_PLACES_SINCE - 1, b"21"), (LANE_PLACES_SINCE, b"12")])
@pytest.mark.parametrize("is_running", [False, True])
def test_replacement_inherits_a_place_from_its_version_on(version: int, order: bytes, is_running: bool) -> None:
    jobs = bench_of(version).open().attach("Queue", "q", 0, False)
    put(jobs, b"0", b"a", b"x")
    put(jobs, b"2", lane=b"x")
    take(jobs, 7)
    if not is_running:
        jobs.postpone_block(7, 0, SECOND)
    put(jobs, b"1", b"a", b"x", replace=True)
    jobs.end_block(7, 0, False)
    first = take(jobs, 8)
    jobs.end_block(8, 0, True)
    assert b"".join(first + take(jobs, 9)) == order


@pytest.mark.parametrize("version", [LANE_PLACES_SINCE - 1, LANE_PLACES_SINCE])
def test_lane_passes_over_a_replacement_from_its_version_on(version: int) -> None:
    bench = bench_of(version)
    jobs = bench.open().attach("Queue", "q", 0, False)
    put(jobs, b"old", b"a", b"x", limit=0)
    take(jobs, 7)
    put(jobs, b"new", b"a", b"x", limit=0, replace=True)
    put(jobs, b"other", lane=b"x", limit=0)
    assert bench.object("q").contents.size == (version >= LANE_PLACES_SINCE)
