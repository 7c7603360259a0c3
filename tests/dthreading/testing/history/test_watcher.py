# SPDX-License-Identifier: Apache-2.0
"""A history keeps arguments and results as they were at the time of the call."""

import pytest

from dthreading import queue
from dthreading.testing.history import History

pytestmark = pytest.mark.usefixtures("group")


@pytest.mark.parametrize("changed", ["sent", "received"])
def test_changing_an_item_later_is_no_violation(changed):
    history = History()
    jobs = history.watch(queue.Queue(name="jobs"))
    items = {"sent": {"steps": []}}
    jobs.put(items["sent"])
    items["received"] = jobs.get()
    items[changed]["steps"].append("done")
    history.check()
