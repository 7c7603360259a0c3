# SPDX-License-Identifier: Apache-2.0
"""The messages about copied items and items that cannot be pickled, and a `peek` that needs none."""

import datetime as dt
import enum
import inspect
import logging
import pickle
from pathlib import Path

import pytest

from dthreading import asyncio, queue
from dthreading._client.naming import names
from dthreading._client.process import printed_warnings
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


class Jobs(queue.Queue):
    pass


class SimpleJobs(queue.SimpleQueue):
    pass


class Job:
    pass


class Record(logging.LogRecord):
    pass


class Table(type):
    def __getattr__(cls, name):
        raise AttributeError(name) if name.startswith("__") else KeyError(name)


class Command(enum.Enum):
    STOP = 1


@pytest.fixture
def warnings(capsys, caplog, monkeypatch):
    """Returns the lines printed since the last call, and checks that no log handler has received one."""
    monkeypatch.setattr(printed_warnings, "_printed", {})

    def lines():
        assert not caplog.messages
        return capsys.readouterr().err.splitlines()

    return lines


@pytest.mark.parametrize("cls", [Jobs, SimpleJobs])
@pytest.mark.parametrize("item", [Job(), (1, Job()), [Job()], {"job": Job()}, ([].append, 1)])
def test_subclass_warns_once_of_copies(warnings, cls, item):
    for jobs in (cls(), cls()):
        jobs.put(item)
        jobs.get()
    (message,) = warnings()
    assert "hands out copies" in message
    assert f"derive {__name__}.{cls.__name__} from" in message


def test_subclass_warns_of_copy_within_batch(warnings):
    jobs = Jobs()
    jobs.put_many([1, Job()])
    jobs.get_many(2)
    assert len(warnings()) == 1


def test_subclass_does_not_warn_of_values(warnings):
    jobs = Jobs()
    for item in (1, Path("a"), dt.date.min, (Command.STOP, 1), Job, len, Path.cwd, Jobs(name="replies")):
        jobs.put(item)
        jobs.get()
    assert not warnings()


def test_subclass_does_not_warn_of_custom_log_record(warnings):
    records = Jobs()
    records.put(Record("shop", logging.INFO, "shop.py", 1, "sold", (), None))
    assert records.get().msg == "sold"
    assert not warnings()


def test_subclass_returns_item_whose_metaclass_raises_for_unknown_attributes(warnings, monkeypatch):
    cls = Table("Row", (), {})
    monkeypatch.setitem(globals(), "Row", cls)  # for pickle; pytest could not collect a module with this class
    jobs = Jobs()
    jobs.put(cls())
    assert type(jobs.get()) is cls
    assert len(warnings()) == 1


def test_subclass_that_is_meant_to_be_shared_does_not_warn(warnings):
    sent = Jobs()
    for jobs in (sent, pickle.loads(pickle.dumps(sent)), Jobs(name="jobs"), Jobs(max_deliveries=2)):
        jobs.put(Job())
        jobs.get()
    assert not warnings()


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
        ("Jobs()", "put", "derive"),
        ("Jobs(private=True)", "put", "derive"),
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
