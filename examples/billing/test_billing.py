# SPDX-License-Identifier: Apache-2.0
"""Tests of the billing service on simulated machines, which they kill and pause.

pip install '.[cron,server]' fastapi uvicorn httpx pytest
pytest --dthreading=1 examples/billing
"""

import time
from pathlib import Path

import httpx
import pytest

from dthreading.queue import JobFailed, Queue
from dthreading.testing.machines import Machine, Machines, Program

FOLDER = Path(__file__).parent
PORT = 8000
TIMEOUT_S = 120

jobs = Queue(name="charges", keep_results=86400)


@pytest.fixture
def hosts(machines: Machines, tmp_path: Path) -> list[Machine]:
    """Two machines that have one database."""
    both = list(machines("one", "two", remote=True))
    for host in both:
        host.environment["BILLING_DATABASE"] = str(tmp_path / "billing.db")
    return both


def start_worker(host: Machine) -> Program:
    return host.start("python", FOLDER / "worker.py")


def request(web: Machine, method: str, path: str) -> httpx.Response:
    """Repeats the request while the service asks for that, as its clients do."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        response = httpx.request(method, f"http://{web.forward(PORT)}{path}", timeout=TIMEOUT_S, trust_env=False)
        if response.status_code != 503 or time.monotonic() > deadline:
            return response


def test_charge_is_retried_and_made_once(machines: Machines, hosts: list[Machine]) -> None:
    machines.network  # noqa: B018 - skips the test where machines cannot have their own ports
    web, other = hosts
    web.start("python", "-m", "uvicorn", "--app-dir", FOLDER, "--port", PORT, "web:app").wait_for("running on")
    start_worker(other)
    submit = "/charges/1?account=ann&amount=30&card=flaky"
    assert request(web, "GET", "/charges/1").status_code == 404
    assert request(web, "PUT", submit).status_code == 202
    jobs.result(1, timeout=TIMEOUT_S)
    assert request(web, "PUT", submit).json() == {"new": False}
    assert request(web, "GET", "/charges/1").json()["result"] == {"balance": 30}


def test_declined_and_stopped_charges_do_not_hold_up_their_account(hosts: list[Machine]) -> None:
    for card in "declined", "hanging", "valid":
        jobs.put(("ann", 30, card), id=card, lane="ann")
    start_worker(hosts[0]).wait_for("attempt 1 of hanging")
    assert jobs.fail("hanging", "stopped by the test")
    assert jobs.result("valid", timeout=TIMEOUT_S) == {"balance": 30}
    with pytest.raises(JobFailed, match="card declined"):
        jobs.result("declined")


def test_charges_are_made_once_although_their_machine_is_killed(hosts: list[Machine]) -> None:
    jobs.put(("ann", 30, "slow"), id=1, lane="ann")
    jobs.put(("ann", 12, "valid"), id=2, lane="ann")
    start_worker(hosts[0]).wait_for("attempt 1 of 1")
    hosts[0].kill()
    start_worker(hosts[1])
    assert jobs.result(2, timeout=TIMEOUT_S) == {"balance": 42}
