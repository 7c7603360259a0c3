# SPDX-License-Identifier: Apache-2.0
"""A user's program with a `Group`, for mypy."""

from typing import assert_type

import dthreading
import dthreading.asyncio
from dthreading.coordination import Election, named
from dthreading.queue import Queue

eu = dthreading.Group("a:7450", namespace="billing")

assert_type(eu.Lock(name="orders"), dthreading.Lock)
assert_type(dthreading.Group.embedded("render").Semaphore(2, name="gpus"), dthreading.Semaphore)
assert_type(eu.Dict({"tea": 3}, name="prices"), dthreading.Dict[str, int])
assert_type(dthreading.asyncio.Lock(name=eu.name("orders")), dthreading.asyncio.Lock)
assert_type(named(eu.name("leader"), Election), Election)
jobs: Queue[int] = eu.Queue(name="jobs")
eu.Semaphore("two", name="gpus")  # type: ignore[arg-type]
eu.Lokc(name="orders")  # type: ignore[attr-defined]
