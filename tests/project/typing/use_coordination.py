# SPDX-License-Identifier: Apache-2.0
"""A user's program with `dthreading.coordination`, for mypy."""

from typing import Any, assert_type

import dthreading
import dthreading.asyncio
from dthreading.coordination import Config, Election, Follower, follow, named, usage
from dthreading.objects import awaited

election, settings = named("leader", Election), named("settings", Config)


def in_thread(routes: dthreading.Dict[str, int]) -> None:
    assert_type(next(follow(election.leader)), tuple[Any, int] | None)
    assert_type(follow(settings, "db/"), Follower[dict[str, Any]])
    assert_type(follow(routes, prefix="eu/"), Follower[dict[str, int]])
    assert_type(usage(election).holders, list[str])
    follow(settings.get, 1)  # type: ignore[call-overload]


async def in_task(routes: dthreading.asyncio.Dict[str, int]) -> None:
    assert_type(await anext(follow(routes)), dict[str, int])
    assert_type(follow(awaited(settings)), Follower[dict[str, Any]])
    async for names in follow(awaited(settings.names), "db/"):
        assert_type(names, list[str])
