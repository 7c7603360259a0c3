# SPDX-License-Identifier: Apache-2.0
"""Tests of `shop.py` on two machines, with Redis on a third. They need Linux and `redis-server`.

pip install flask redis httpx pytest
pytest --dthreading=1 examples/shop
"""

import time
from pathlib import Path

import httpx
import pytest

from dthreading.testing.machines import Machine, Machines

SHOP = Path(__file__).with_name("shop.py")
PORT = 8000
TIMEOUT_S = 60


@pytest.fixture(autouse=True)
def _shop(machines: Machines) -> None:
    """Starts Redis and both web servers. A test gets the same machines by their names."""
    machines.network  # noqa: B018 - skips the test where machines cannot have their own ports
    db, web1, web2 = machines("db", "web1", "web2", remote=True)
    db.start("redis-server", "--bind", db.address, "--protected-mode", "no").wait_for("Ready to accept")
    for web in web1, web2:
        web.environment["REDIS_HOST"] = db.address
        web.start("python", "-m", "flask", "--app", SHOP, "run", "--port", PORT).wait_for("Running on")


def request_once(web: Machine, method: str, path: str) -> httpx.Response:
    return httpx.request(method, f"http://{web.forward(PORT)}{path}", timeout=TIMEOUT_S, trust_env=False)


def request(web: Machine, method: str, path: str) -> httpx.Response:
    """Repeats the request while the shop asks for that, as its clients do."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        response = request_once(web, method, path)
        if response.status_code != 503 or time.monotonic() > deadline:
            return response


def test_order_is_seen_and_shipped_on_the_other_machine(machines: Machines) -> None:
    web1, web2 = machines("web1", "web2")
    assert request(web1, "PUT", "/orders/1").status_code == 202
    assert request(web2, "GET", "/orders/1").text == "received"
    web2.start("python", SHOP).wait_for("shipped 1")
    assert request(web1, "GET", "/orders/1").text == "shipped"


def test_server_refuses_orders_while_it_is_cut_from_the_database(machines: Machines) -> None:
    db, web1, web2 = machines("db", "web1", "web2")
    web1.cut(db)
    assert request_once(web1, "PUT", "/orders/1").status_code == 503
    assert request(web2, "GET", "/orders/1").status_code == 404
    web1.mend()
    assert request(web1, "PUT", "/orders/1").status_code == 202


def test_order_is_shipped_although_its_worker_is_killed(machines: Machines) -> None:
    db, web1, web2 = machines("db", "web1", "web2")
    assert request(web1, "PUT", "/orders/1").status_code == 202
    web1.cut(db)  # so that the worker cannot finish before the kill
    worker = web1.start("python", SHOP)
    worker.wait_for("shipping 1")
    worker.kill()
    web2.start("python", SHOP).wait_for("shipped 1")
    assert request(web2, "GET", "/orders/1").text == "shipped"
