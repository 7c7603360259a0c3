# SPDX-License-Identifier: Apache-2.0
"""The rows of locks, conditions, semaphores, events and barriers."""

import functools
import inspect
import warnings
from unittest.mock import ANY

import dthreading
from dthreading import asyncio
from tests.system.situations.table import Row, Stopped, Use

UNDONE, DONE = Stopped.UNDONE, Stopped.DONE
BRIEF_S = 1e-4
"""A timeout that is meant to expire."""
LONG_S = 3600
"""A timeout that is not."""


def itself(lock):
    return lock


def acquire(lock):
    return lock.acquire()


def locked(lock):
    return lock.locked()


def deprecated(method):
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return method()


def zero():
    return 0


async def async_zero():
    await asyncio.sleep(0)
    return 0


def fail():
    raise KeyError


def block(manager, body=zero):
    with manager:
        return body()


async def async_block(manager, body=zero):
    async with manager:
        await asyncio.sleep(0)
        result = body()
        return await result if inspect.isawaitable(result) else result


def acquirable(free, held, block, body, side=itself):
    """The uses of whatever is acquired and released. `free` and `held` are its states."""
    return [
        Use(lambda x: side(x).acquire(), returns=True, leaves=held, stopped=UNDONE),
        Use(lambda x: side(x).acquire(False), returns=True, leaves=held, stopped=UNDONE),
        Use(lambda x: side(x).acquire(timeout=LONG_S), returns=True, leaves=held, stopped=UNDONE),
        Use(lambda x: side(x).release(), holding=lambda x: side(x).acquire(), returns=ANY, leaves=free),
        Use(lambda x: block(side(x)), returns=0),
        Use(lambda x: block(side(x), fail), raises=KeyError),
        Use(lambda x: block(side(x).within(LONG_S)), returns=0),
        Use(lambda x: side(x)(body)(), returns=0),
    ]


def contended(block, free):
    """The uses of what has no owner, so that a second acquire waits and anybody may release."""
    return [
        Use(lambda x: x.acquire(timeout=BRIEF_S), holding=acquire, returns=False),
        Use(lambda x: block(x.within(0)), holding=acquire, raises=dthreading.Busy),
        Use(acquire, holding=acquire, meanwhile=lambda x: x.release(), returns=True, partly=[free]),
    ]


def lock_uses(block, body):
    return [*acquirable(False, True, block, body), Use(lambda x: x.fence > 0, holding=acquire, returns=True)]


def side_uses(block, body):
    return [
        *acquirable((False, False), (True, False), block, body, lambda x: x.reader),
        *acquirable((False, False), (False, True), block, body, lambda x: x.writer),
        Use(lambda x: block(x.reader), holding=lambda x: x.reader.acquire(), returns=0),
        Use(lambda x: block(x.reader), holding=lambda x: x.writer.acquire(), returns=0),
        Use(lambda x: x.writer.fence > 0, holding=lambda x: x.writer.acquire(), returns=True),
    ]


def sides_locked(lock):
    return lock.reader.locked(), lock.writer.locked()


def free_permits(semaphore):
    return semaphore._value


async def free_permits_of_tasks(semaphore):
    count = 0
    while await semaphore.acquire(False):
        count += 1
    for _ in range(count):
        await semaphore.release()
    return count


def semaphore_uses(block, body):
    return [*acquirable(1, 0, block, body), *contended(block, 1), Use(lambda x: x.resize(3), leaves=3, is_alone=True)]


def take_two(semaphore):
    return semaphore.acquire(n=2)


def several_uses(block, body):
    """The uses of two permits together, out of three."""
    return [
        Use(take_two, returns=True, leaves=1, stopped=UNDONE),
        Use(lambda x: x.acquire(timeout=BRIEF_S, n=2), holding=take_two, returns=False),
        Use(lambda x: x.acquire(n=4), raises=ValueError, is_alone=True),
        Use(lambda x: x.release(2), holding=take_two, returns=ANY, leaves=3),
        Use(lambda x: block(x.within(n=2), fail), raises=KeyError),
        Use(lambda x: block(x.within(0, n=2)), holding=take_two, raises=dthreading.Busy),
        Use(lambda x: x.within(LONG_S, n=2)(body)(), returns=0),
        Use(take_two, holding=take_two, meanwhile=lambda x: x.release(2), returns=True, partly=[3]),
    ]


def unowned_uses(block):
    """The uses of three permits that belong to no process."""
    return [
        Use(acquire, returns=True, leaves=2, stopped=UNDONE),
        Use(lambda x: x.release(), given=acquire, returns=ANY, leaves=3),
        Use(lambda x: block(x.within(n=2)), returns=0),
        Use(take_two, given=take_two, meanwhile=lambda x: x.release(2), returns=True, partly=[3]),
    ]


SIGNALS = [
    Use(acquire, given=lambda x: x.release(), returns=True, leaves=0, stopped=UNDONE),
    Use(acquire, meanwhile=lambda x: x.release(), returns=True, partly=[1]),
]


def semaphore_variants(label, cls, state, block, body, *, is_async):
    """The rows for several permits, for permits without an owner, and for a semaphore that begins at 0."""
    row = functools.partial(Row, is_async=is_async)
    counter = {"kept": "a counter is never kept", "interrupt_beside_holder": "a counter's permits are never lost"}
    return [
        row(f"{label}.n", cls, state, several_uses(block, body), arguments=[3], hold=lambda x: x.within(n=2)),
        row(
            f"{label}.unowned",
            cls,
            state,
            unowned_uses(block),
            arguments=[3],
            keywords={"owned": False},
            exempt=counter,
        ),
        row(f"{label}.zero", cls, state, SIGNALS, arguments=[0], exempt=counter),
    ]


def nested_blocks(lock):
    with lock, lock:
        return 0


def abort(barrier):
    return barrier.abort()


def barrier_state(barrier):
    return barrier.n_waiting, barrier.broken


def announce(condition):
    condition.is_ready = True
    return condition.notify()


def notifying(block):
    """The uses of a condition's own methods, which threads and tasks have in common."""
    return [
        Use(lambda x: block(x, x.notify)),
        Use(lambda x: block(x, x.notify_all)),
        Use(lambda x: block(x, lambda: x.wait_for(lambda: 7)), returns=7),
        Use(
            lambda x: block(x, lambda: x.wait_for(lambda: hasattr(x, "is_ready"))),
            meanwhile=lambda x: block(x, lambda: announce(x)),
            returns=True,
        ),
    ]


CONDITION = [
    *lock_uses(block, zero),
    *notifying(block),
    Use(lambda x: deprecated(x.notifyAll), holding=acquire),
    Use(lambda x: x.wait(BRIEF_S), holding=acquire, returns=False),
    Use(lambda x: block(x, lambda: x.wait_for(bool, BRIEF_S)), returns=False),
]

EVENT = [
    Use(lambda x: x.set(), leaves=True),
    Use(lambda x: x.clear(), given=lambda x: x.set(), leaves=False),
    Use(lambda x: x.is_set(), returns=False),
    Use(lambda x: x.wait(), given=lambda x: x.set(), returns=True),
    Use(lambda x: x.wait(), meanwhile=lambda x: x.set(), returns=True, leaves=True, stopped=DONE),
]

BARRIER = [
    Use(abort, leaves=(0, True)),
    Use(lambda x: x.reset(), given=abort, leaves=(0, False)),
    Use(lambda x: (x.parties, x.n_waiting, x.broken), returns=(2, 0, False)),
]

LOCKED = Use(lambda x: x.locked(), returns=False)
SEMAPHORE = semaphore_uses(block, zero)
ASYNC_SEMAPHORE = [*semaphore_uses(async_block, async_zero), LOCKED]

ROWS = [
    Row("Lock", dthreading.Lock, locked, [*lock_uses(block, zero), *contended(block, False), LOCKED], hold=itself),
    Row(
        "RLock", dthreading.RLock, locked, [*lock_uses(block, zero), Use(nested_blocks, returns=0), LOCKED], hold=itself
    ),
    Row("ReadWriteLock", dthreading.ReadWriteLock, sides_locked, side_uses(block, zero), hold=lambda x: x.writer),
    Row("Condition", dthreading.Condition, locked, [*CONDITION, LOCKED], hold=itself),
    Row("Semaphore", dthreading.Semaphore, free_permits, SEMAPHORE, hold=itself),
    Row(
        "BoundedSemaphore",
        dthreading.BoundedSemaphore,
        free_permits,
        [*SEMAPHORE, Use(lambda x: x.release(), raises=ValueError, is_alone=True)],
        hold=itself,
    ),
    *semaphore_variants("Semaphore", dthreading.Semaphore, free_permits, block, zero, is_async=False),
    Row(
        "Event",
        dthreading.Event,
        lambda x: x.is_set(),
        [*EVENT, Use(lambda x: x.wait(BRIEF_S), returns=False), Use(lambda x: deprecated(x.isSet), returns=False)],
    ),
    Row(
        "Barrier",
        dthreading.Barrier,
        barrier_state,
        [
            *BARRIER,
            Use(lambda x: x.wait(BRIEF_S), raises=dthreading.BrokenBarrierError, leaves=(0, True)),
            Use(lambda x: x.wait(), meanwhile=abort, raises=dthreading.BrokenBarrierError, leaves=(0, True)),
        ],
        arguments=[2],
    ),
    Row(
        "Barrier.action",
        dthreading.Barrier,
        barrier_state,
        [Use(lambda x: x.wait(), returns=0, partly=[(0, True)])],
        arguments=[1, zero],
    ),
    Row(
        "asyncio.Lock",
        asyncio.Lock,
        locked,
        [*lock_uses(async_block, async_zero), *contended(async_block, False), LOCKED],
        is_async=True,
        hold=itself,
    ),
    Row(
        "asyncio.ReadWriteLock",
        asyncio.ReadWriteLock,
        sides_locked,
        side_uses(async_block, async_zero),
        is_async=True,
        hold=lambda x: x.writer,
    ),
    Row(
        "asyncio.Condition",
        asyncio.Condition,
        locked,
        [
            *lock_uses(async_block, async_zero),
            *notifying(async_block),
            LOCKED,
            Use(lambda x: x.wait(), raises=RuntimeError),
        ],
        is_async=True,
        hold=itself,
    ),
    Row("asyncio.Semaphore", asyncio.Semaphore, free_permits_of_tasks, ASYNC_SEMAPHORE, is_async=True, hold=itself),
    Row(
        "asyncio.BoundedSemaphore",
        asyncio.BoundedSemaphore,
        free_permits_of_tasks,
        [*ASYNC_SEMAPHORE, Use(lambda x: x.release(), raises=ValueError)],
        is_async=True,
        hold=itself,
    ),
    *semaphore_variants(
        "asyncio.Semaphore", asyncio.Semaphore, free_permits_of_tasks, async_block, async_zero, is_async=True
    ),
    Row("asyncio.Event", asyncio.Event, lambda x: x.is_set(), EVENT, is_async=True),
    Row(
        "asyncio.Barrier",
        asyncio.Barrier,
        barrier_state,
        [*BARRIER, Use(lambda x: x.wait(), meanwhile=abort, raises=asyncio.BrokenBarrierError, leaves=(0, True))],
        arguments=[2],
        is_async=True,
    ),
    Row(
        "asyncio.Barrier.alone",
        asyncio.Barrier,
        barrier_state,
        [Use(lambda x: x.wait(), returns=0), Use(async_block, returns=0)],
        arguments=[1],
        is_async=True,
    ),
]
