# SPDX-License-Identifier: Apache-2.0
"""Keeps the record of a lock in agreement with the group, wherever an interrupt comes.

An *interrupt* is an exception from a signal handler, such as KeyboardInterrupt: see "Ctrl-C" in ARCHITECTURE.md. If one
comes between the group's grant and its entry in the record, nobody would ever release the lock. `call_and_record`
prevents that. If one comes during a release, `finish_release` completes the release.

These are functions and not context managers, since an interrupt can come at the start of an `__exit__`, and skip it.
"""

import contextlib
from collections.abc import Callable
from typing import Final

from dthreading._client.process import deadlines
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import Target
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError

INTERRUPTS_MAX: Final = 1000
"""How often an interrupted clean-up is retried. The limit stops the retries if a signal handler raises without end."""


def call_and_record[T, R](
    call: Callable[[], T], record: Callable[[T | None], R], give_back: Callable[[], object] | None = None
) -> R:
    """Returns `record(call())`. Whatever is raised, `record` has run to its end before that reaches the caller.

    Args:
        call: a Python function, since an interrupt could lose the result of a C function such as a `partial`.
        record: gets None if `call` has raised. It is repeated after an interrupt, so it must be idempotent.
        give_back: releases a grant that the caller does not get. It is called only if `record` returns true.

    """
    result = None
    try:
        result = call()
        outcome = record(result)
        return outcome  # noqa: RET504 - a tracer can interrupt this line, and the `try` covers it
    except BaseException:
        if record(result) and give_back is not None:
            give_back()
        raise


def finish_release(target: Target, attempt: Callable[[], bool], leave: Callable[[], bool] | None = None) -> None:
    """Completes an interrupted release: repeats `attempt` until it returns True. The caller then raises the interrupt.

    Users often press Ctrl-C again, so further interrupts are swallowed. That lasts one lease at most, since the group
    may be unreachable. `target` is a lock, or a barrier, which the party that runs its action holds.

    The embedded group keeps a session through any outage. So when the time is up, the release is left to the session,
    which sends it when the group is back. `leave` does that, by default `attempt`, and returns whether it could. It is
    called after a deadline, when a release goes on without its caller.
    """
    deadline = None
    last_error: BaseException | None = None
    for _ in range(INTERRUPTS_MAX):
        try:
            if deadline is None:  # computed inside the `try`, since this can be interrupted too
                deadline = monotonic() + runtime.client(target.group).settings.lease
            if attempt():
                return
        except BaseException as error:  # noqa: BLE001 - the caller raises the first interrupt
            last_error = error
            if isinstance(error, DThreadingError) or (deadline is not None and monotonic() >= deadline):
                break
    with contextlib.suppress(BaseException), deadlines.deadline(0):
        if (leave or attempt)():
            return
    logger.warning("%r may still be held after an interrupted release", target, exc_info=last_error)
