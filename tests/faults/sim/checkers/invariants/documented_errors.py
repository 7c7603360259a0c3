# SPDX-License-Identifier: Apache-2.0
"""Checks the errors that a program's calls raise, and their timing, against the table in docs/guarantees.md.

A call whose session ends raises what the table says, and no other call does. A program that has not lost a
session is never told that it has.
"""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Iterator
from pathlib import Path
from threading import BrokenBarrierError
from typing import Final

from dthreading._client.settings.config import PATIENCE_S
from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, OutcomeUnknown
from tests.faults.sim.clients.processes import Process

__all__ = ["heard", "promises"]

GUARANTEES: Final = Path(__file__).resolve().parents[5] / "docs" / "guarantees.md"

HEAD: Final = "| call | what the caller gets |"

SLACK_S: Final = 0.05
"""From when a time is up to the thread's next line, beside what its process stood still."""


@functools.cache
def promises() -> dict[str, str]:
    """By operation, as the table calls it: the error that is promised; "" where the call is asked again."""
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
    """The body makes one call, which the table knows by that name.

    Args:
        process: whose thread this is.
        call: what stands in the table.
        within_s: its time limit, where it may go without an outcome when that is up.
        waits: it may wait; else nobody may answer in time, and then it has not happened.

    """
    began, lost, still_s = process.now(), process.known_losses, process.stood_still_s
    try:
        yield
    except (DThreadingError, BrokenBarrierError) as error:
        _judge(process, call, error, lost, waits=waits)
        raise
    finally:
        if within_s is not None and process.stood_still_s == still_s:
            took_s = process.now() - began
            assert took_s <= within_s + PATIENCE_S + SLACK_S, (
                f"{process.name} waited {took_s:.3f} s for {call}, and its limit was {within_s} s"
            )


def _judge(process: Process, call: str, error: Exception, lost: int, *, waits: bool) -> None:
    """Whether `call` may raise that. `lost`: how many sessions the process had lost when it began."""
    told, promised = type(error).__name__, promises()[call]
    assert told == promised or (type(error) is GroupUnreachable and not waits), (
        f"{process.name} heard {told} of {call}, and {GUARANTEES.name} says {promised or 'nothing of that'}: {error}"
    )
    if isinstance(error, OutcomeUnknown):
        assert process.losses > lost, f"{process.name} heard {error!r}, and has lost no session"
    elif isinstance(error, LockLost):
        assert process.losses, f"{process.name} heard {error!r}, and never lost a session"
    process.saw(f"{call}: {told}")
