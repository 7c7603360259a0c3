# SPDX-License-Identifier: Apache-2.0
"""The program of docs/howto-celery-dask.md runs on a Dask cluster of local processes."""

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import until

PAGE = "howto-celery-dask.md"
pytestmark = pytest.mark.deep


def test_dask_guide_runs_on_local_cluster(reader: Reader) -> None:
    pytest.importorskip("distributed")
    # Even without a dashboard, the scheduler serves HTTP on port 8787.
    free_port = 'scheduler_kwargs={"dashboard_address": "127.0.0.1:0"}'
    reader.replacements["dashboard_address=None"] = f"dashboard_address=None, {free_port}"

    reader.save_files()
    assert reader.run("python totals.py 5") == "0 days are known\nthe sum is 1000"

    permit = "dthreading lock --local --shared 2 'database connections' --"
    reader.run(f"{permit} {permit} sh -c 'echo held; exec sleep infinity' >permits.log & holder=$!")
    reader.wait_for("permits.log", "held")
    reader.run("python totals.py 10 >second.log &")
    until(lambda: "\n1. " in reader.run("dthreading why 'database connections'"))  # a task waits
    assert reader.run("kill $holder; wait $! && cat second.log") == "5 days are known\nthe sum is 4500"

    under_lock = "dthreading lock --local 'totals run' -- python totals.py 10 2>&1"
    assert reader.run(under_lock, check=False) == "another run is under way"
