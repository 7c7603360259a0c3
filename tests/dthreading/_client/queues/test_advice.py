# SPDX-License-Identifier: Apache-2.0
"""The messages about items that cannot be pickled or listed, and a `peek` that needs none."""

import inspect

import pytest

from dthreading import asyncio, queue
from dthreading._client.naming import names
from dthreading._client.process import logger
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


class Jobs(queue.Queue):
    pass


@pytest.fixture
def warnings(capsys, caplog, monkeypatch):
    """Returns the lines printed since the last call, and checks that no log handler has received one."""
    monkeypatch.setattr(logger, "_printed", {})

    def lines():
        assert not caplog.messages
        return capsys.readouterr().err.splitlines()

    return lines


def result_of(call):
    return asyncio.run(call) if inspect.iscoroutine(call) else call


@pytest.mark.parametrize(
    ("call", "method", "cure"),
    [
        ("queue.Queue()", "put", "pass private=True"),
        ("queue.Queue()", "put_many", "pass private=True"),
        ("queue.SimpleQueue()", "put", "pass private=True"),
        ("asyncio.Queue()", "put", "pass private=True"),
        ("asyncio.Queue()", "put_many", "pass private=True"),
        ("Jobs()", "put", "pass private=True"),
        ("queue.Queue(name='pool')", "put", ""),
        ("queue.Queue(redeliver=True)", "put", ""),
    ],
)
def test_error_for_unpicklable_item_names_only_a_cure_that_works(monkeypatch, call, method, cure):
    monkeypatch.setattr(names, "_taken", set())
    module = {"__name__": "shop", "queue": queue, "asyncio": asyncio, "Jobs": Jobs}
    exec(compile(f"pool = {call}", "shop.py", "exec"), module)
    with pytest.raises(TypeError, match="generator") as caught:
        result_of(getattr(module["pool"], method)([(n for n in ())]))
    _, _, given = str(caught.value).partition("If it is for one process only, ")
    assert given.startswith(cure)
    assert bool(given) == bool(cure)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize("module", [queue, asyncio], ids=["threads", "asyncio"])
def test_peek_returns_more_items_than_one_answer_holds(warnings, module, placement, kind):
    jobs = getattr(module, kind)(**placement)
    items = list(range(2 * BATCH_ITEMS_MAX + 7))
    result_of(jobs.put_many(items))
    if kind == "LifoQueue":
        items.reverse()
    assert result_of(jobs.peek(10_000)) == items
    assert result_of(jobs.peek(5_000)) == items[:5_000]
    assert not warnings()


def test_error_for_long_listing_advises_peek():
    jobs = queue.Queue(name="jobs")
    jobs.put_many(range(BATCH_ITEMS_MAX + 1))
    with pytest.raises(AttributeError, match=r"use peek\(\)"):
        list(jobs.queue)
