# SPDX-License-Identifier: Apache-2.0
"""The program of docs/howto-dask.md runs on a Dask cluster of local processes."""

from __future__ import annotations

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import until

PAGE = "howto-dask.md"
pytestmark = pytest.mark.deep


def test_dask_guide_runs_on_local_cluster(reader: Reader) -> None:
    pytest.importorskip("distributed")
    # Even without a dashboard, the scheduler serves HTTP on port 8787.
    free_port = 'scheduler_kwargs={"dashboard_address": "127.0.0.1:0"}'
    reader.replacements["dashboard_address=None"] = f"dashboard_address=None, {free_port}"

    second = reader.take_command("totals.py 10")
    permit = "dthreading lock --local --shared 2 'database connections' --"
    reader.run(f"{permit} {permit} sh -c 'echo held; exec sleep infinity' >permits.log & holder=$!")
    reader.wait_for("permits.log", "held")
    reader.run(f"{second.line} >second.log &")
    until(lambda: "\n1. " in reader.run("dthreading why 'database connections'"))  # a task waits
    assert reader.run("kill $holder; wait $! && cat second.log") == second.output.strip()

    refused = reader.take_command("dthreading lock")
    assert reader.run(refused.line, check=False) == refused.output.strip()
    reader.follow()
