# SPDX-License-Identifier: Apache-2.0
"""The tasks of docs/howto-celery-dask.md run in a Celery worker, with messages and results in folders."""

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import until

PAGE = "howto-celery-dask.md"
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
    reader.save_files()
    reader.run("mkdir messages results")
    # No worker is running yet, so the first request stays in the queue.
    request = "python -c 'import tasks; print(bool(tasks.request_reindex()))'"
    assert [reader.run(request), reader.run(request)] == ["True", "False"]

    reader.run("celery -A tasks worker --concurrency 2 >worker.log 2>&1 & worker=$!")
    assert reader.run("""python -c 'import tasks; print(tasks.locate.delay("Paris").get())'""") == "located Paris"
    assert reader.run(f"python -c '{RETRIED_WHILE_LOCKED}'").splitlines() == ["RETRY", "synchronized bob", "reindexed"]

    reader.follow(up_to="beat2.log")
    reader.wait_for("beat1.log", "beat: Starting")
    reader.follow()
    until(lambda: "\n1. " in reader.run("dthreading why beat"))  # the second one waits
    assert "beat: Starting" not in reader.read("beat2.log")
    reader.run("kill $beat1")
    reader.wait_for("beat2.log", "beat: Starting")

    assert "Traceback" not in reader.logs()
    reader.run("kill $worker $beat2")
