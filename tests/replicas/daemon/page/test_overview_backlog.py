# SPDX-License-Identifier: Apache-2.0
"""A queue's queued, unfinished and failed items, as `top`, `why` and the page's overview show them."""

from __future__ import annotations

import re

from replicas.daemon.page.overview import LISTED_MAX
from tests.cluster import Cluster
from tests.replicas.daemon.page.scenarios import address, holding, piled_up, seen, typed
from tests.system.programs import until


def test_backlog_is_shown_among_more_held_locks_than_are_listed(group: Cluster) -> None:
    environment = group.client_environment()
    with holding(group, *(f"lock {number}" for number in range(LISTED_MAX + 1))), piled_up(group):
        wanted = {"queued": 27, "unfinished": 28, "failed": 1}
        seen(address(environment), lambda overview: wanted in [entry["backlog"] for entry in overview["objects"]])
        table = r"QUEUED +UNFINISHED +FAILED .*\n27 +28 +1 +Queue +jobs "
        until(lambda: re.search(table, typed(environment, "top").stdout))
        assert "has 27 queued, 28 unfinished, 1 failed\n" in typed(environment, "why", "jobs").stdout
