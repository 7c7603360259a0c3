# SPDX-License-Identifier: Apache-2.0
"""The application of docs/howto-fastapi.md runs under uvicorn, and its workers share what the page says."""

import re

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import until

PAGE = "howto-fastapi.md"
pytestmark = pytest.mark.deep


def test_fastapi_guide_runs_under_uvicorn(reader: Reader) -> None:
    pytest.importorskip("fastapi")
    pytest.importorskip("uvicorn")
    reader.replace_port(8000)
    reader.save_files()
    reader.run("uvicorn main:app --host 127.0.0.1 --port 8000 --workers 2 >web.log 2>&1 & web=$!")
    reader.wait_for("web.log", "Application startup complete", count=2)
    until(lambda: reader.run("curl -s 127.0.0.1:8000/rates/EUR", check=False) == "1.25")
    assert reader.run("curl -s -X POST 127.0.0.1:8000/welcome/ada") == '"queued"'
    reader.wait_for("web.log", "sending a mail to ada")

    permit = "dthreading lock --local --shared 2 'reports of ada' --"
    assert "too many reports" in reader.run(f"{permit} {permit} curl -s 127.0.0.1:8000/reports/ada")
    assert reader.run(f"{permit} {permit} curl -s 127.0.0.1:8000/reports/bob") == '"done"'

    (leader,) = re.findall(r"process (\d+) refreshes", reader.read("web.log"))
    reader.run_verbatim(f"kill -9 {leader}")
    reader.wait_for("web.log", "refreshes the rates", count=2)

    reader.wait_for("web.log", "Application startup complete", count=3)  # uvicorn has replaced the worker
    reader.run("kill $web")
    reader.wait_for("web.log", "Application shutdown complete", count=2)
    assert "Traceback" not in reader.logs()
