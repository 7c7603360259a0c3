# SPDX-License-Identifier: Apache-2.0
"""The calls that carry data, by the label of their row. Rows whose data travels in the same calls are left out."""

import dataclasses
from collections.abc import Callable
from typing import Any

from dthreading.coordination import follow
from tests.system.situations.rows.followers import last_state, last_state_in_task
from tests.system.situations.rows.transactions import async_commit, commit


@dataclasses.dataclass(frozen=True)
class Transfer:
    """How a value gets into an object and out again. Results are awaited if they are awaitable.

    Args:
        label: its name in a failure.
        send: gets the object and the value.
        receive: gets the object, and returns the value, perhaps within lists, tuples or dicts.
        consumes: whether each `receive` needs a `send` of its own.
        waits: whether `receive` begins before `send`, and waits for it.

    """

    label: str
    send: Callable[[Any, bytes], Any]
    receive: Callable[[Any], Any]
    _: dataclasses.KW_ONLY
    consumes: bool = False
    waits: bool = False


def put(jobs, value):
    return jobs.put(value)


def set_a(shared, value):
    return shared.set("a", value)


def update_a(shared, value):
    return shared.update(a=value)


def store_job(x):
    with x.jobs.task() as job, x.transaction(finish=x.jobs) as t:
        t.set(x.container, "a", job)
    return job


async def async_store_job(x):
    async with x.jobs.task() as job, x.transaction(finish=x.jobs) as t:
        t.set(x.container, "a", job)
    return job


def transaction(commit, store_job):
    def send(x, value):
        return commit(x, lambda t: t.put(x.jobs, value))

    return [Transfer("finish", send, store_job, consumes=True, waits=True)]


def following(last):
    return [Transfer("follow", set_a, lambda x: last(follow(x)), waits=True)]


QUEUE = [
    Transfer("get", put, lambda x: x.get(), consumes=True),
    Transfer("get_many", lambda x, value: x.put_many([value]), lambda x: x.get_many(1), consumes=True),
    Transfer("peek", put, lambda x: x.peek()),
]
DICT = [
    Transfer("get", set_a, lambda x: x.get("a")),
    Transfer("wait_for", lambda x, value: x.set("new", value), lambda x: x.wait_for("new"), waits=True),
]
LIST = [Transfer("copy", lambda x, value: x.append(value), lambda x: x.copy())]
SHELF = [
    Transfer("a method", lambda x, value: x.add(value), lambda x: x[0]),
    Transfer("a method that only reads", lambda x, value: x.add(value), lambda x: x.state()),
]
CONFIG = [Transfer("a method with a guard", set_a, lambda x: x.watch("a", 0), waits=True)]

TRANSFERS = {
    "Queue.task": QUEUE,  # the row whose queue is unbounded
    "asyncio.Queue.task": QUEUE,
    "Dict": [*DICT, Transfer("items", update_a, lambda x: list(x.items()))],
    "asyncio.Dict": [*DICT, Transfer("items", update_a, lambda x: x.items())],
    "List": LIST,
    "asyncio.List": LIST,
    "Transaction.finish": transaction(commit, store_job),
    "asyncio.Transaction.finish": transaction(async_commit, async_store_job),
    "Shelf": SHELF,
    "awaited.Shelf": SHELF,
    "Config": CONFIG,
    "awaited.Config": CONFIG,
    "follow.Config": following(last_state),
    "awaited.follow.Config": following(last_state_in_task),
    "follow.Dict": following(last_state),
    "asyncio.follow.Dict": following(last_state_in_task),
}
