# SPDX-License-Identifier: Apache-2.0
"""Elections and followers in a group whose log is in PostgreSQL."""

import pytest

OPEN = """
from dthreading.coordination import *
election, routes = named("planner", Election), dthreading.Dict(name="routes")
followers = follow(election.leader), follow(routes, "eu/")
"""


@pytest.mark.deep
def test_followers_outlast_the_leader(group, program):
    writer, watcher = program(group), program(group)
    for does in writer, watcher:
        does(f"exec({OPEN!r})")
    fence, holders = writer("election.lead('a'), len(usage(election).holders)")
    assert holders == 1
    assert watcher("[*map(next, followers)]") == [("a", fence), {}]
    watcher.begin("[*map(next, followers)]")
    group.kill(group.leader())
    writer("election.resign(), routes.set('eu/a', 1)")
    assert watcher.result() == [None, {"eu/a": 1}]
