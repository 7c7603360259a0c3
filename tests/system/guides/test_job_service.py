# SPDX-License-Identifier: Apache-2.0
"""The service of docs/jobs.md runs with its web front and its nightly job, and answers as the page shows."""

import pytest

from tests.system.guides.reader import Reader

PAGE = "jobs.md"
pytestmark = pytest.mark.deep


def test_job_service_answers_over_http(reader: Reader) -> None:
    for module in "fastapi", "uvicorn", "cronsim":
        pytest.importorskip(module)
    reader.replace_port(8000)
    reader.follow(up_to="kill $web")

    def http_status(method: str, path: str) -> str:
        return reader.run(f"curl -s -o /dev/null -w '%{{http_code}}' -X {method} '127.0.0.1:8000{path}'")

    assert http_status("GET", "/charges/unknown") == "404"
    assert http_status("GET", "/charges/unknown?wait=60") == "404"
    assert http_status("PUT", "/charges/1?card=valid&amount=30") == "202"
    reader.run("dthreading retry charges --id 4")
    reader.run("dthreading fail charges --id 4")
    assert '"state":"failed"' in reader.run("curl -s 127.0.0.1:8000/charges/4")

    reader.follow()
    assert "ConnectionError: the gateway is down" in reader.read("billing.log")
    assert "Traceback" not in reader.errors() + reader.read("web.log") + reader.read("nightly.log")
