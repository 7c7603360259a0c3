# SPDX-License-Identifier: Apache-2.0
"""A web shop: Flask takes orders, workers ship them, and Redis has their states. `test_shop.py` tests it.

pip install flask redis
flask --app examples/shop/shop.py run       # on each web server
python examples/shop/shop.py                # on each worker
curl -X PUT http://127.0.0.1:5000/orders/1
"""

import os

import flask
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from dthreading import DThreadingError, GroupUnreachable, LockLost, OutcomeUnknown
from dthreading.queue import Queue

TIMEOUT_S = 1.0
"""A broken link is silent, so without a timeout a request would hang."""

app = flask.Flask(__name__)
shipments = Queue(name="shipments", retry_delay=0.5)
database = redis.Redis(
    os.environ.get("REDIS_HOST", "127.0.0.1"),
    socket_timeout=TIMEOUT_S,
    socket_connect_timeout=TIMEOUT_S,
    retry=Retry(NoBackoff(), retries=0),
    decode_responses=True,
)


@app.put("/orders/<order>")
def take_order(order: str) -> tuple[str, int]:
    """Accepts the order. A client may repeat the request."""
    database.hsetnx("orders", order, "received")
    shipments.put(order)
    return "accepted", 202


@app.get("/orders/<order>")
def show_order(order: str) -> str:
    return database.hget("orders", order) or flask.abort(404)


@app.errorhandler(redis.RedisError)
@app.errorhandler(DThreadingError)
def refuse(_error: Exception) -> tuple[str, int]:
    return "try again later", 503


def ship_orders() -> None:
    while True:
        try:
            with shipments.task() as order:
                print("shipping", order)
                database.hset("orders", order, "shipped")  # safe to repeat, since a job may run twice
                print("shipped", order)
        except (redis.RedisError, GroupUnreachable, LockLost, OutcomeUnknown) as error:
            print("interrupted:", error)  # an unfinished job is delivered again


if __name__ == "__main__":
    ship_orders()
