# SPDX-License-Identifier: Apache-2.0
"""Jobs that outlive the program that submits them, with a status, retries and a time limit.

Copy this file into your project, and import `enqueue`, `cancel` and `wait`. Start any number of workers with
`python durable_jobs.py`, under a service manager. They must be able to import the jobs' functions.

A job runs at least once: if it ends while its worker is cut off, it runs again. A running job cannot be cancelled.
Removing a job's record drops that job. After a purge of the queue, remove the records too, or their keys stay taken.
"""

import logging
import pickle
import signal
import threading
import time
import traceback
import uuid
from collections.abc import Callable
from concurrent.futures import BrokenExecutor
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from dthreading import Conflict, Dict, LimitExceeded, ObjectGone, Transaction
from dthreading.futures import Executor
from dthreading.queue import Empty, Queue, ShutDown

ATTEMPTS_MAX = 3
RETRY_DELAY_S = 1.0  # after the first attempt; it then doubles
TIME_LIMIT_S = 60
KEEP_S = 86400  # how long the record of an ended job stays

log = logging.getLogger(__name__)
jobs: Queue[tuple[str, str, bytes]] = Queue(name="durable jobs", retry_delay=RETRY_DELAY_S)
records: Dict[str, tuple[Any, ...]] = Dict(name="job records")


class Record(NamedTuple):
    """The status of a job. It is stored as a plain tuple, which any program can read."""

    token: str  # distinguishes the job from earlier ones with the same key
    state: str = "queued"  # then "started", and finally "finished", "failed" or "cancelled"
    attempts: int = 0
    outcome: bytes = pickle.dumps(None)  # the pickled result, or text of the last error

    @property
    def has_ended(self) -> bool:
        """Whether the job will not run again."""
        return self.state not in {"queued", "started"}


def enqueue(key: str, function: Callable[..., object], *args: object) -> bool:
    """Submit a job and return True, unless one with this key is queued or running."""
    # The call is pickled separately, so that a function which workers cannot import fails only its own job.
    call = pickle.dumps(partial(function, *args))
    new = Record(uuid.uuid4().hex)
    while (old := _read(key)) is None or old.has_ended:
        with suppress(Conflict), Transaction(timeout=0) as t:
            _replace(t, key, old, new)
            t.put(jobs, (key, new.token, call))
            return True
    return False


def cancel(key: str) -> bool:
    """Cancel a job and return True, if it is queued."""
    while (old := _read(key)) is not None and old.state == "queued":
        with suppress(Conflict), Transaction() as t:
            _replace(t, key, old, old._replace(state="cancelled"))
            return True
    return False


def wait(key: str, timeout: float = 60) -> tuple[str, Any]:
    """Wait until a job has ended, or raise TimeoutError. Return its state, and its result or the text of its error."""
    record = Record(*records.wait_for(key, lambda fields: Record(*fields).has_ended, timeout))
    return record.state, pickle.loads(record.outcome)  # noqa: S301 - submitters and workers trust each other


def _read(key: str) -> Record | None:
    fields = records.get(key)
    return None if fields is None else Record(*fields)


def _replace(t: Transaction, key: str, old: Record | None, new: Record) -> None:
    if old is None:
        t.expect_missing(records, key)
    else:
        t.expect(records, key, tuple(old))
    t.set(records, key, tuple(new), ttl=KEEP_S if new.has_ended else None)


def _run(call: bytes) -> bytes:
    return pickle.dumps(pickle.loads(call)())  # noqa: S301 - submitters and workers trust each other


def _attempt(pool: Executor, started: Record, call: bytes) -> Record:
    """Run a job in the pool's process, and return its next record."""
    if started.attempts > ATTEMPTS_MAX:
        return started._replace(state="failed", outcome=pickle.dumps("its worker died, or could not store the result"))
    future = pool.submit(_run, call)
    error = future.exception()
    if error is None:
        return started._replace(state="finished", outcome=future.result())
    log.error("an attempt has failed", exc_info=error)
    state = "queued" if started.attempts < ATTEMPTS_MAX else "failed"
    return started._replace(state=state, outcome=pickle.dumps("".join(traceback.format_exception(error))))


def _work_once(pool: Executor) -> None:
    """Make one attempt at the next job. After a Conflict the job goes back, and its record is read again."""
    with suppress(Empty, Conflict), jobs.task(timeout=1) as (key, token, call):
        stored = _read(key)
        if stored is None or stored.token != token or stored.has_ended:
            return  # it was removed or cancelled
        started = stored._replace(state="started", attempts=stored.attempts + 1)
        with suppress(LimitExceeded):  # at the quota the job runs as "queued", so that the backlog can drain
            with Transaction() as t:
                _replace(t, key, stored, started)
            stored = started
        after = _attempt(pool, started, call)
        with Transaction(finish=jobs) as t:
            _replace(t, key, stored, after)
            if not after.has_ended:
                t.put(jobs, (key, token, call), delay=RETRY_DELAY_S * 2 ** (after.attempts - 1))


def work() -> None:
    """Run jobs until SIGTERM, which lets the current one end."""
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with Executor(1, time_limit=TIME_LIMIT_S) as pool:
        while not stopping.is_set():
            try:
                _work_once(pool)
            except (BrokenExecutor, ObjectGone, ShutDown):
                raise  # this process cannot recover
            except Exception:
                log.exception("the worker pauses after an error")
                time.sleep(RETRY_DELAY_S)


if __name__ == "__main__":
    work()
