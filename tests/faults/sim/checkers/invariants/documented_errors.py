# SPDX-License-Identifier: Apache-2.0
"""Checks the errors that a program's calls raise, and their timing, against the table in docs/guarantees.md.

A call whose session ends raises what the table says, and no other call does. A program that has not lost a
session is never told that it has.
"""

import contextlib
import functools
import re
from collections.abc import Iterator
from pathlib import Path
from threading import BrokenBarrierError
from typing import Final

from dthreading._client.settings.config import PATIENCE_S
from dthreading._client.transport import runtime
from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, OutcomeUnknown
from tests.faults.sim.clients.processes import Process

__all__ = ["heard", "promises"]

GUARANTEES: Final = Path(__file__).resolve().parents[5] / "docs" / "guarantees.md"

HEAD: Final = "| call | what the caller gets |"

SLACK_S: Final = 0.05
"""The allowed delay between a timeout and the thread's next line, not counting pauses of its process."""

ACQUIRE: Final = "`acquire` of a lock or semaphore"
"""With a timeout, it waits for a silent group for a lease, and then raises GroupUnreachable."""


@functools.cache
def promises() -> dict[str, str]:
    """Parse the table: the documented error for each operation, or "" if the call is retried."""
    _, _, table = GUARANTEES.read_text(encoding="utf-8").partition(HEAD)
    found: dict[str, str] = {}
    for row in table.split("\n\n")[0].splitlines()[2:]:
        _, calls, told, _ = row.split("|")
        error = re.search(r"`(\w+)`", told)
        assert error or "asked again" in told, row
        found |= {call.strip(): error[1] if error else "" for call in calls.split(", ")}
    return found


@contextlib.contextmanager
def heard(process: Process, call: str, *, within_s: float | None = None, waits: bool = True) -> Iterator[None]:
    """Check the errors and the duration of the one call that the body makes.

    Args:
        process: the process of the calling thread.
        call: the call's name in the table.
        within_s: its timeout, if it may end without an outcome after that time.
        waits: whether it may block. A non-blocking call may raise GroupUnreachable, and then had no effect.

    """
    began, lost, still_s = process.now(), process.known_losses, process.stood_still_s
    lease_s = runtime.client().settings.lease if call == ACQUIRE and within_s is not None else 0.0
    try:
        yield
    except (DThreadingError, BrokenBarrierError) as error:
        if lease_s and process.now() - began >= lease_s - SLACK_S:
            waits = False
        _check_result(process, call, error, lost, waits=waits)
        raise
    finally:
        if within_s is not None and process.stood_still_s == still_s:
            took_s = process.now() - began
            parked_by_s = max(within_s + PATIENCE_S, lease_s) if lease_s else within_s
            assert took_s <= parked_by_s + PATIENCE_S + SLACK_S, (
                f"{process.name} waited {took_s:.3f} s for {call}, and its limit was {within_s} s"
            )


def _check_result(process: Process, call: str, error: Exception, lost: int, *, waits: bool) -> None:
    """Check that `call` may raise this error. `lost` is how many sessions the process had lost when it began."""
    told, promised = type(error).__name__, promises()[call]
    assert told == promised or (type(error) is GroupUnreachable and not waits), (
        f"{process.name} heard {told} of {call}, and {GUARANTEES.name} says {promised or 'nothing of that'}: {error}"
    )
    if isinstance(error, OutcomeUnknown):
        assert process.losses > lost, f"{process.name} heard {error!r}, and has lost no session"
    elif isinstance(error, LockLost):
        assert process.losses, f"{process.name} heard {error!r}, and never lost a session"
    process.saw(f"{call}: {told}")
