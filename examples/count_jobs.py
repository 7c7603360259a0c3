# SPDX-License-Identifier: Apache-2.0
"""Count jobs exactly once, however often a worker is killed: `python count_jobs.py 200`, in any number of processes."""

import sys
import time
from contextlib import suppress

from dthreading import Conflict, Dict, GroupUnreachable, Transaction
from dthreading.queue import Empty, Queue

jobs: Queue[int] = Queue(name="jobs to count")
totals: Dict[str, int] = Dict(name="counted jobs")

with suppress(Conflict), Transaction() as t:  # only the first worker's happens
    t.expect_missing(totals, "jobs")
    t.set(totals, "jobs", 0)
    for job in range(int(sys.argv[1])):
        t.put(jobs, job)

while jobs.unfinished_tasks:
    with suppress(Empty, GroupUnreachable), jobs.task(timeout=0.1) as job, Transaction(finish=jobs) as t:
        t.increment(totals, "jobs")
        print(f"job {job}", flush=True)
        time.sleep(0.005)

print(totals["jobs"])
