# SPDX-License-Identifier: Apache-2.0
"""What a history keeps of the arguments and results of calls."""

import queue

from dthreading.testing.history import History


def test_item_that_changes_inside_a_standard_queue_is_no_violation():
    history = History()
    jobs = history.watch(queue.Queue())
    steps = ["put"]
    jobs.put(steps)
    steps.append("changed")
    assert jobs.get() is steps
    history.check()
