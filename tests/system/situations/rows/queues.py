# SPDX-License-Identifier: Apache-2.0
"""The rows of queues. The state of one is its size and the number of its unfinished tasks."""

from unittest.mock import ANY

from dthreading import asyncio, queue
from tests.internals import implementation_of, twin_of
from tests.system.situations.rows.locks import BRIEF_S, async_block, block, fail
from tests.system.situations.table import Row, Stopped, Use

UNDONE = Stopped.UNDONE
YEAR_S = 365 * 24 * 3600


def counts(jobs):
    return jobs.qsize(), jobs.unfinished_tasks


def counts_of_tasks(jobs):
    size, proxy = jobs.qsize(), getattr(implementation_of(jobs), "twin", None)
    return size, jobs._unfinished_tasks if proxy is None else queue.Queue.unfinished_tasks.fget(proxy)


def put_one(jobs):
    jobs.put_nowait(1)


def put_two(jobs):
    jobs.put_nowait(1)
    jobs.put_nowait(2)


def put_failed(jobs):
    jobs.failed.put_nowait(1)


def put_and_hold(jobs):
    put_one(jobs)
    return jobs.task()


def holding_row(label, cls, counts, item_of, **options):
    """A block as a hold. The state is the number of items that workers have."""

    def in_hand(jobs):
        size, unfinished = counts(jobs)
        return unfinished - size

    uses = [Use(lambda x: item_of(x.task()), given=put_one, returns=1)]
    exempt = {"interrupt_beside_holder": "the row `Queue` has the same use"}
    return Row(label, cls, in_hand, uses, hold=put_and_hold, exempt=exempt, **options)


def take_one(jobs):
    jobs.put_nowait(1)
    jobs.get_nowait()


def take_two(jobs):
    put_two(jobs)
    jobs.get_nowait()
    jobs.get_nowait()


def item_of(task):
    with task as item:
        return item


async def awaited_item_of(task):
    async with task as item:
        await asyncio.sleep(0)
        return item


class Unique:
    """Drops an item that was put before, as a well-known recipe does."""

    def _put(self, item):
        if item not in vars(self).setdefault("seen", []):
            self.seen.append(item)
            super()._put(item)

    def _get(self):
        return super()._get()


def queue_uses(order, block, item_of, empty):
    """The uses that threads and tasks have in common. The items 1 and 2 come out in `order`."""
    return [
        Use(lambda x: x.put(1), leaves=(1, 1)),
        Use(lambda x: x.put_nowait(1), leaves=(1, 1)),
        Use(lambda x: x.put_many([1, 2]), leaves=(2, 2), partly=[(1, 1)]),
        Use(lambda x: x.put(3), given=put_two, meanwhile=lambda x: x.get(), leaves=(2, 3), partly=[(1, 2)]),
        Use(lambda x: x.get(), given=put_two, returns=order[0], leaves=(1, 2), stopped=UNDONE),
        Use(lambda x: x.get(), meanwhile=put_one, returns=1, leaves=(0, 1), stopped=UNDONE, partly=[(1, 1)]),
        Use(lambda x: x.get_nowait(), given=put_one, returns=1, leaves=(0, 1), stopped=UNDONE),
        Use(lambda x: x.get_nowait(), raises=empty),
        Use(lambda x: x.get_many(5), given=put_two, returns=order, leaves=(0, 2), stopped=UNDONE),
        Use(lambda x: x.task_done(), holding=take_one, leaves=(0, 0)),
        Use(lambda x: x.task_done(2), holding=take_two, leaves=(0, 0)),
        Use(lambda x: x.task_done(), raises=ValueError, is_alone=True),
        Use(lambda x: x.join(), holding=take_one, meanwhile=lambda x: x.task_done(), leaves=(0, 0), is_alone=True),
        Use(lambda x: item_of(x.task()), given=put_one, returns=1, leaves=(0, 0)),
        Use(lambda x: block(x.task(), fail), given=put_one, raises=KeyError),
        Use(lambda x: item_of(x.task(timeout=BRIEF_S)), raises=empty),
        Use(lambda x: item_of(x.tasks(5)), given=put_two, returns=order, leaves=(0, 0)),
        Use(lambda x: block(x.tasks(5), fail), given=put_two, raises=KeyError),
        Use(lambda x: (x.qsize(), x.empty(), x.full(), x.maxsize), given=put_two, returns=(2, False, True, 2)),
        Use(lambda x: x.resize(3)),
        Use(lambda x: x.state("unknown"), given=put_one),
        Use(lambda x: x.cancel("unknown"), given=put_one, returns=False),
        Use(lambda x: x.status("unknown"), given=put_one),
        Use(lambda x: x.result("unknown"), given=put_one, raises=KeyError),
        Use(lambda x: x.fail("unknown"), given=put_one, returns=False),
        Use(lambda x: x.attempt(), raises=RuntimeError),
        Use(lambda x: x.peek(5), given=put_two, returns=order),
        Use(lambda x: x.clear(), given=put_two, returns=2, leaves=(0, 0), partly=[(1, 1)]),
        Use(lambda x: x.shutdown(immediate=True), given=put_two, leaves=(0, 0), is_alone=True),
    ]


def thread_row(cls, order):
    uses = [
        *queue_uses(order, block, item_of, queue.Empty),
        Use(lambda x: x.get(timeout=BRIEF_S), raises=queue.Empty),
        Use(lambda x: x.put(3, timeout=BRIEF_S), given=put_two, raises=queue.Full),
        Use(lambda x: (x.unfinished_tasks, x.is_shutdown), returns=(0, False), is_alone=True),
        Use(lambda x: sorted(x.queue), given=put_two, returns=[1, 2]),
    ]
    exempt = {} if cls is queue.Queue else {"interrupt_beside_holder": "it counts its tasks with the code of `Queue`"}
    return Row(cls.__name__, cls, counts, uses, arguments=[2], hooks=Unique, exempt=exempt)


def task_row(cls, order):
    uses = queue_uses(order, async_block, awaited_item_of, asyncio.QueueEmpty)
    return Row(f"asyncio.{cls.__name__}", cls, counts_of_tasks, uses, arguments=[2], is_async=True, hooks=Unique)


def failing_uses(block, item_of, raise_in):
    """The uses of a queue with `max_deliveries=1`, whose state includes the size of `failed`."""
    return [
        Use(lambda x: block(x.task(), fail), given=put_one, raises=KeyError, leaves=(0, 0, 1)),
        Use(lambda x: item_of(x.task()), given=put_one, returns=1, leaves=(0, 0, 0), partly=[(0, 0, 1)]),
        Use(lambda x: raise_in(x.task(), queue.Fail("no")), given=put_with_id, leaves=(0, 0, 1)),
        Use(lambda x: x.failed.qsize(), returns=0),
        Use(lambda x: x.retry_failed(), given=put_failed, returns=1, leaves=(1, 1, 0)),
        Use(lambda x: x.peek_failed(), given=put_failed, returns=[(1, "", None, "")]),
    ]


def delaying_uses(block, empty):
    """The uses of a queue whose `retry_delay` outlasts the test."""
    return [
        Use(lambda x: x.put(1, delay=YEAR_S), leaves=(0, 1)),
        Use(lambda x: x.put_many([1, 2], delay=YEAR_S), leaves=(0, 2), partly=[(0, 1)]),
        Use(lambda x: x.put(1, delay=-1), raises=ValueError),
        Use(lambda x: x.get_nowait(), given=lambda x: x.put(1, delay=YEAR_S), raises=empty),
        Use(lambda x: x.get(), meanwhile=put_soon, returns=1, leaves=(0, 1), partly=[(1, 1)]),
        Use(lambda x: block(x.task(), fail), given=put_one, raises=KeyError, leaves=(0, 1)),
        Use(lambda x: x.shutdown(immediate=True), given=lambda x: x.put(1, delay=YEAR_S), leaves=(0, 0), is_alone=True),
    ]


def put_soon(jobs):
    return jobs.put(1, delay=BRIEF_S)


def put_with_id(jobs):
    return jobs.put(1, id="a")


def put_in_lane(jobs):
    return jobs.put_many([1, 2], lane="a")


def raise_in(task, verdict):
    with task:
        raise verdict


async def async_raise_in(task, verdict):
    async with task:
        await asyncio.sleep(0)
        raise verdict


def attempt_in(jobs):
    with jobs.task():
        return jobs.attempt() in {1, 2}  # an interrupted block has used up a delivery


async def async_attempt_in(jobs):
    async with jobs.task():
        return await jobs.attempt() in {1, 2}


def label_uses(block, item_of, raise_in, attempt_in):
    """The uses of ids, lanes and `Postpone`, for a queue with room for two items."""
    return [
        Use(put_with_id, returns=True, leaves=(1, 1)),
        Use(lambda x: x.put(2, id="a"), given=put_with_id, returns=False),
        Use(lambda x: x.put(2, id="a", replace=True, delay=YEAR_S), given=put_with_id, returns=True, leaves=(0, 1)),
        Use(put_with_id, given=put_two, meanwhile=lambda x: x.get(), returns=True, leaves=(2, 3), partly=[(1, 2)]),
        Use(lambda x: x.put(1, lane=""), raises=ValueError),
        Use(put_in_lane, leaves=(2, 2), partly=[(1, 1)]),
        Use(lambda x: x.cancel("a"), given=put_with_id, returns=True, leaves=(0, 0)),
        Use(lambda x: x.state("a"), given=put_with_id, returns="waiting"),
        Use(lambda x: x.get(), given=put_with_id, returns=1, leaves=(0, 1), stopped=UNDONE),
        Use(lambda x: x.get(), given=put_in_lane, raises=ValueError),
        Use(lambda x: item_of(x.tasks(5)), given=put_in_lane, returns=[1], leaves=(1, 1)),
        Use(lambda x: block(x.task(), fail), given=put_in_lane, raises=KeyError),
        Use(lambda x: raise_in(x.task(), queue.Postpone(YEAR_S)), given=put_in_lane, leaves=(1, 2)),
        Use(attempt_in, given=put_in_lane, returns=True, leaves=(1, 1)),
    ]


def finish_with_result(jobs):
    with jobs.task():
        queue.current_job().set_result(2)


async def async_finish_with_result(jobs):
    async with jobs.task():
        asyncio.current_job().set_result(2)


def put_with_id_and_fail(jobs):
    """It uses the queue for threads that an asyncio queue wraps, so that it serves both."""
    twin = twin_of(jobs)
    queue.Queue.put(twin, 1, id="a")
    queue.Queue.fail(twin, "a")


def job_uses(finish):
    """The uses of a queue with `keep_results`."""
    return [
        Use(finish, given=put_with_id, leaves=(0, 0)),
        Use(lambda x: x.status("a"), given=put_with_id, returns=queue.JobStatus("waiting", None, None, 0, None)),
        Use(lambda x: x.result("a"), given=put_with_id, meanwhile=finish, returns=2, leaves=(0, 0)),
        Use(lambda x: x.result("a", BRIEF_S), given=put_with_id, raises=TimeoutError),
        Use(lambda x: x.result("a"), given=put_with_id_and_fail, raises=queue.JobFailed),
        Use(lambda x: x.fail("a"), given=put_with_id, returns=True, leaves=(0, 0)),
        Use(lambda x: x.retry_failed(id="a"), given=put_with_id_and_fail, returns=1, leaves=(1, 1)),
    ]


def task_from_row(label, module, counts, block, item_of, empty, **options):
    """The queue as the second of two, of which the first stays empty."""

    def task(jobs, **limits):
        return module.task_from(module.Queue(name="always empty"), jobs, **limits)

    uses = [
        Use(lambda x: item_of(task(x)), given=put_one, returns=(ANY, 1), leaves=(0, 0)),
        Use(lambda x: item_of(task(x)), meanwhile=put_one, returns=(ANY, 1), leaves=(0, 0), partly=[(1, 1)]),
        Use(lambda x: block(task(x), fail), given=put_one, raises=KeyError),
        Use(lambda x: item_of(task(x, timeout=BRIEF_S)), raises=empty),
        Use(lambda x: item_of(task(x, block=False)), raises=empty),
    ]
    exempt = {"subclass": "a subclass that overrides `get` is refused", "bound_before_move": "it is not a method"}
    return Row(label, module.Queue, counts, uses, exempt=exempt, **options)


ROWS = [
    task_from_row("task_from", queue, counts, block, item_of, queue.Empty),
    task_from_row(
        "asyncio.task_from", asyncio, counts_of_tasks, async_block, awaited_item_of, asyncio.QueueEmpty, is_async=True
    ),
    Row("Queue.delay", queue.Queue, counts, delaying_uses(block, queue.Empty), keywords={"retry_delay": YEAR_S}),
    Row(
        "asyncio.Queue.delay",
        asyncio.Queue,
        counts_of_tasks,
        delaying_uses(async_block, asyncio.QueueEmpty),
        keywords={"retry_delay": YEAR_S},
        is_async=True,
    ),
    Row("Queue.labels", queue.Queue, counts, label_uses(block, item_of, raise_in, attempt_in), arguments=[2]),
    Row(
        "asyncio.Queue.labels",
        asyncio.Queue,
        counts_of_tasks,
        label_uses(async_block, awaited_item_of, async_raise_in, async_attempt_in),
        arguments=[2],
        is_async=True,
    ),
    Row(
        "Queue.jobs",
        queue.Queue,
        counts,
        job_uses(finish_with_result),
        keywords={"keep_results": YEAR_S, "max_deliveries": 100},
    ),
    Row(
        "asyncio.Queue.jobs",
        asyncio.Queue,
        counts_of_tasks,
        job_uses(async_finish_with_result),
        keywords={"keep_results": YEAR_S, "max_deliveries": 100},
        is_async=True,
    ),
    thread_row(queue.Queue, [1, 2]),
    thread_row(queue.LifoQueue, [2, 1]),
    thread_row(queue.PriorityQueue, [1, 2]),
    Row(
        "Queue.failed",
        queue.Queue,
        lambda x: (*counts(x), x.failed.qsize()),
        failing_uses(block, item_of, raise_in),
        keywords={"max_deliveries": 1},
    ),
    Row(
        "SimpleQueue",
        queue.SimpleQueue,
        lambda x: x.qsize(),
        [
            Use(lambda x: x.put(1), leaves=1),
            Use(lambda x: x.put_nowait(1), leaves=1),
            Use(lambda x: x.get(), given=put_two, returns=1, leaves=1, stopped=UNDONE),
            Use(lambda x: x.get(), meanwhile=put_one, returns=1, stopped=UNDONE, partly=[1]),
            Use(lambda x: x.get(timeout=BRIEF_S), raises=queue.Empty),
            Use(lambda x: x.get_nowait(), given=put_one, returns=1, leaves=0, stopped=UNDONE),
            Use(lambda x: (x.qsize(), x.empty()), returns=(0, True)),
        ],
    ),
    holding_row("Queue.task", queue.Queue, counts, item_of),
    holding_row("asyncio.Queue.task", asyncio.Queue, counts_of_tasks, awaited_item_of, is_async=True),
    task_row(asyncio.Queue, [1, 2]),
    task_row(asyncio.LifoQueue, [2, 1]),
    task_row(asyncio.PriorityQueue, [1, 2]),
    Row(
        "asyncio.Queue.failed",
        asyncio.Queue,
        lambda x: (*counts_of_tasks(x), x.failed.qsize()),
        failing_uses(async_block, awaited_item_of, async_raise_in),
        keywords={"max_deliveries": 1},
        is_async=True,
    ),
]
