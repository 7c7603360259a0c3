# SPDX-License-Identifier: Apache-2.0
"""Scenario in which jobs have results and are stopped, beside all that happens in the scenario of lanes.

The reference model checks every answer, and each job's status after every entry.
"""

import random
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, ClassVar
from unittest import mock

import dthreading
from dthreading import queue
from tests.faults.sim.clients import connection
from tests.faults.sim.clients.programs import LOSSES
from tests.faults.sim.scenarios import lanes

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process

__all__ = ["JobsSimulation"]

_EXPECTED = (*LOSSES, queue.Empty, queue.Full, queue.JobFailed, dthreading.Conflict, KeyError, TimeoutError, ValueError)


class JobsWithResults(lanes.Jobs):
    """Also awaits results, sets them, and stops and retries single jobs."""

    def open(self) -> list[queue.Queue[int]]:
        return [queue.Queue(6, name="jobs", max_deliveries=3, retry_delay=0.05, keep_results=2)]

    def _turn(self, process: Process, rng: random.Random, queues: list[queue.Queue[int]]) -> None:
        jobs, job_id = rng.choice(queues), rng.choice(lanes.IDS)
        calls = (
            *[partial(super()._turn, process, rng, queues)] * 4,
            partial(self._work_for_result, process, rng, jobs),
            partial(jobs.status, job_id),
            partial(jobs.result, job_id, timeout=0.3),
            partial(jobs.fail, job_id, f"stopped by {process.name}"),
            partial(jobs.retry_failed, id=job_id),
        )
        with suppress(*_EXPECTED):
            rng.choice(calls)()

    def _work_for_result(self, process: Process, rng: random.Random, jobs: queue.Queue[int]) -> None:
        with jobs.task(timeout=0.1) as number:
            job = queue.current_job()
            job.set_result(-number)
            process.sleep(rng.uniform(0, 0.3))
            if job.id is not None and rng.random() < 0.3:  # other programs seldom choose the id of a running job
                jobs.fail(job.id, "stopped by its worker")
            if rng.random() < 0.6:
                self._put(rng, jobs)
            if rng.random() < 0.3:
                with dthreading.Transaction(finish=jobs):
                    pass


class OtherJobsWithResults(JobsWithResults):
    """The same on queues of other kinds, without a limit of deliveries."""

    def open(self) -> list[queue.Queue[int]]:
        return [
            queue.Queue(8, name="redelivering", redeliver=True, keep_results=3),
            queue.PriorityQueue(4, name="sorted", keep_results=1.5),
        ]


class JobsSimulation(lanes.LanesSimulation):
    """A simulation of the programs above."""

    kinds: ClassVar = {"jobs": JobsWithResults, "other jobs": OtherJobsWithResults}

    def run(self) -> None:
        # A client names its blocks only to a replica that has stated a release which knows them.
        with mock.patch.object(connection.SimulatedLink, "release", dthreading.__version__):
            super().run()
