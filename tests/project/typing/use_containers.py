# SPDX-License-Identifier: Apache-2.0
"""Uses the containers as a typed program does. It is checked, not run."""

from collections.abc import MutableMapping, MutableSequence
from typing import assert_type

import dthreading
import dthreading.asyncio
import dthreading.queue

hits: dthreading.Dict[str, int] = dthreading.Dict(name="hits")
names = dthreading.List[str]()
total = dthreading.Value(0.0)
mapping: MutableMapping[str, int] = hits
sequence: MutableSequence[str] = names

assert_type(hits.get("a"), int | None)
assert_type(hits.pop("a"), int)
assert_type(hits.change("a", lambda count: count + 1, 0), int)
assert_type(hits.wait_for("a", timeout=1), int)
assert_type(names[1:], list[str])
assert_type([*names], list[str])
assert_type(dthreading.Manager().Value("i", 0).value, int)
assert_type(dthreading.Value("i", 0).value, int)
assert_type(dthreading.Dict({"a": 1.0})["a"], float)
assert_type(dthreading.List([b""]).pop(), bytes)
with total.get_lock():
    total.value += 1

jobs = dthreading.queue.Queue[str]()
with jobs.task() as job, dthreading.Transaction(finish=jobs) as t:
    t.expect(hits, job, 1)
    t.increment(total, "value", 0.5)
    t.append(names, job)
    t.put(dthreading.asyncio.Queue[str](), job, delay=1)
    t.set(hits, job, "one")  # type: ignore[misc]
    t.set(total, "value", "one")  # type: ignore[misc]
    t.append(names, 1)  # type: ignore[misc]
    t.add(dthreading.Set[str](), 1)  # type: ignore[misc]
    t.put(jobs, 1)  # type: ignore[misc]


async def main(counts: dthreading.asyncio.Dict[str, int], value: dthreading.asyncio.Value[str]) -> None:
    assert_type(await counts["a"], int)
    assert_type(await counts.get("a"), int | None)
    assert_type(await value.value, str)
    await counts.set("a", "one")  # type: ignore[arg-type]


hits["a"] = "one"  # type: ignore[assignment]
names.append(1)  # type: ignore[arg-type]
