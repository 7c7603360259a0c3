# SPDX-License-Identifier: Apache-2.0
"""Counts each of 100 jobs exactly once, even if one of the processes is killed.

python examples/count_once.py & python examples/count_once.py; wait

The first process to get the lock puts the jobs, and then all share the work. The three objects have no names, so each
run starts afresh.
"""

import time
from contextlib import suppress

import dthreading as threading
import dthreading.queue as queue

lock = threading.Lock()
jobs: queue.Queue[int] = queue.Queue()
done = threading.Value("i", -1)  # until the jobs are put

with lock, threading.Transaction() as t:  # all its steps happen, or none
    if done.value < 0:
        t.set(done, "value", 0)
        for job in range(100):
            t.put(jobs, job)

while jobs.unfinished_tasks:
    with (
        suppress(queue.Empty, threading.GroupUnreachable),
        jobs.task(timeout=0.1) as job,
        threading.Transaction(finish=jobs) as t,
    ):
        time.sleep(0.02)  # if this process dies here, the job goes back
        t.increment(done, "value")

print(f"{done.value} jobs done")
