# SPDX-License-Identifier: Apache-2.0
"""The rows of Transaction. One lasts only for its block, so a row's object is the data that transactions change.

The state covers all that data. So a transaction that is stopped must have made all its changes, or none.
"""

import dataclasses
from typing import Any

import dthreading
from dthreading import asyncio, queue
from dthreading._client.naming.names import ScopedName
from tests.internals import implementation_of
from tests.system.situations.rows.locks import BRIEF_S, fail
from tests.system.situations.rows.queues import counts, counts_of_tasks
from tests.system.situations.table import Row, Use, construct

SHARED_ONLY = {"private": "a transaction shares its objects first, which the row of `finish` covers"}


@dataclasses.dataclass
class Data:
    """The class of the transactions, and their objects. The queue has room for one item."""

    transaction: type
    jobs: Any
    container: Any

    @property
    def _dthreading_impl(self):
        """Tells the situation "fork" whether the child gets only a copy of the queue."""
        return implementation_of(self.jobs)


def maker(queue_class, container_class):
    def make(cls, name):
        if isinstance(name, ScopedName):
            other_name = ScopedName(name.text.replace("-", "+"), name.scope)
        else:
            other_name = name and type(name)(name.replace("-", "+"))
        return Data(cls, construct(queue_class, name, 1), construct(container_class, other_name))

    return make


def commit(x, steps, **options):
    with x.transaction(**options) as t:
        steps(t)
    assert t.committed


async def async_commit(x, steps, **options):
    async with x.transaction(**options) as t:
        steps(t)
    assert t.committed


def do_job(x, steps):
    with x.jobs.task(), x.transaction(finish=x.jobs) as t:
        steps(t)


async def async_do_job(x, steps):
    async with x.jobs.task(), x.transaction(finish=x.jobs) as t:
        steps(t)


def put_job(x):
    x.jobs.put_nowait(1)


def finishing_uses(do_job):
    return [Use(lambda x: do_job(x, lambda t: t.set(x.container, "a", 1)), given=put_job, leaves=(0, 0, {"a": 1}))]


def dict_uses(commit, do_job, full):
    def count_and_put(x, **options):
        return commit(x, lambda t: (t.increment(x.container, "a"), t.put(x.jobs, 2)), **options)

    return [
        Use(count_and_put, leaves=(1, 1, {"a": 1})),
        Use(lambda x: commit(x, lambda t: t.put(x.jobs, 2, id="a", lane="b")), leaves=(1, 1, {})),
        Use(lambda x: x.transaction().committed, returns=False),
        Use(lambda x: count_and_put(x, timeout=BRIEF_S), given=put_job, raises=full),
        Use(
            count_and_put,
            given=put_job,
            meanwhile=lambda x: x.jobs.get(),
            leaves=(1, 2, {"a": 1}),
            partly=[(0, 1, {})],
        ),
        Use(lambda x: do_job(x, lambda t: t.expect(x.container, "a", 1)), given=put_job, raises=dthreading.Conflict),
        Use(lambda x: commit(x, lambda t: (t.set(x.container, "a", 1), fail())), raises=KeyError),
    ]


def set_uses(commit):
    def replace(x):
        seen = x.container
        return commit(x, lambda t: (t.expect_missing(seen, 2), t.add(seen, 2), t.discard(seen, 1)))

    return [Use(replace, given=lambda x: x.container.add(1), leaves=(0, 0, {2}))]


def list_uses(commit):
    return [Use(lambda x: commit(x, lambda t: t.append(x.container, 1)), leaves=(0, 0, [1]))]


def thread_row(label, container_class, uses, exempt=SHARED_ONLY):
    def state(x):
        return *counts(x.jobs), x.container.copy()

    return Row(label, dthreading.Transaction, state, uses, make=maker(queue.Queue, container_class), exempt=exempt)


def task_row(label, container_class, uses, exempt=SHARED_ONLY):
    async def state(x):
        return *counts_of_tasks(x.jobs), await x.container.copy()

    make = maker(asyncio.Queue, container_class)
    return Row(label, dthreading.Transaction, state, uses, make=make, is_async=True, exempt=exempt)


ROWS = [
    thread_row("Transaction.finish", dthreading.Dict, finishing_uses(do_job), exempt={}),
    thread_row("Transaction.Dict", dthreading.Dict, dict_uses(commit, do_job, queue.Full)),
    thread_row("Transaction.Set", dthreading.Set, set_uses(commit)),
    thread_row("Transaction.List", dthreading.List, list_uses(commit)),
    task_row("asyncio.Transaction.finish", asyncio.Dict, finishing_uses(async_do_job), exempt={}),
    task_row("asyncio.Transaction.Dict", asyncio.Dict, dict_uses(async_commit, async_do_job, asyncio.QueueFull)),
    task_row("asyncio.Transaction.Set", asyncio.Set, set_uses(async_commit)),
    task_row("asyncio.Transaction.List", asyncio.List, list_uses(async_commit)),
]
