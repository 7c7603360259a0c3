# SPDX-License-Identifier: Apache-2.0
"""The rows of `follow`, of a method and of a Dict, for threads and for tasks."""

import dthreading
import dthreading.asyncio
from dthreading.coordination import Config, follow
from tests.system.situations.rows.replicated import rows, set_a
from tests.system.situations.table import Row, Stopped, Use


def last_state(follower):
    """Follows until the state is not empty."""
    for state in follower:
        if state:
            follower.close()
    return state


async def last_state_in_task(follower):
    async for state in follower:
        if state:
            follower.close()
    return state


def uses(last, leaves):
    return [
        Use(lambda x: last(follow(x)), given=set_a, returns={"a": 1}),
        Use(lambda x: last(follow(x, "a")), meanwhile=set_a, returns={"a": 1}, leaves=leaves, stopped=Stopped.DONE),
    ]


def value_of_a(shared):
    return shared.get("a")


ROWS = [
    *rows(
        Config,
        value_of_a,
        [],
        threads=uses(last_state, leaves=(1, 1)),
        tasks=uses(last_state_in_task, leaves=(1, 1)),
        label="follow.Config",
    ),
    Row("follow.Dict", dthreading.Dict, value_of_a, uses(last_state, leaves=1)),
    Row("asyncio.follow.Dict", dthreading.asyncio.Dict, value_of_a, uses(last_state_in_task, leaves=1), is_async=True),
]
