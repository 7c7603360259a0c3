# SPDX-License-Identifier: Apache-2.0
"""Running the methods of users' classes in the in-process group."""

import threading

from dthreading.objects import named, reads, replicated
from dthreading.objects.ready import JobManager


@replicated
class Reporter:
    @reads
    def thread_name(self):
        return threading.current_thread().name


def test_method_runs_in_thread_of_group(group):
    assert named("reporter", Reporter).thread_name() == "dthreading-local"


def test_timer_fires_without_another_call_or_advance_of_clock(group):
    jobs = named("jobs", JobManager, 0.05)
    jobs.put("unfinished")
    assert [jobs.take(), jobs.take()] == [(1, "unfinished"), (2, "unfinished")]
