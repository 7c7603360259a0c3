# SPDX-License-Identifier: Apache-2.0
"""The tasks of docs/howto-celery.md run in a Celery worker, with messages and results in folders."""

from __future__ import annotations

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import until

PAGE = "howto-celery.md"
pytestmark = pytest.mark.deep

RETRIED_WHILE_LOCKED = """
import time, dthreading, tasks
with dthreading.Lock(name="account bob"):
    result = tasks.synchronize.delay("bob")
    while result.state == "PENDING":
        time.sleep(0.05)
    print(result.state)
print(result.get())
while tasks.reindexing.remaining():
    time.sleep(0.05)
print(tasks.request_reindex().get())
"""


def test_celery_guide_runs_in_prefork_worker(reader: Reader) -> None:
    pytest.importorskip("celery")
    reader.follow(up_to="beat1.log")
    assert reader.run(f"python -c '{RETRIED_WHILE_LOCKED}'").splitlines() == ["RETRY", "synchronized bob", "reindexed"]

    reader.follow(up_to="beat2.log")
    reader.wait_for("beat1.log", "beat: Starting")
    reader.follow(up_to="kill")
    until(lambda: "\n1. " in reader.run("dthreading why beat"))  # the second one waits
    assert "beat: Starting" not in reader.read("beat2.log")
    reader.run("kill $beat1")
    reader.wait_for("beat2.log", "beat: Starting")

    assert "Traceback" not in reader.logs()
    reader.follow()
