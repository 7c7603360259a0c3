# SPDX-License-Identifier: Apache-2.0
"""Waits of threads that take long: noted for the search for deadlocks, and the log says who has what they wait for.

A short wait pays nothing for it. A long one is told once, from a thread of its own: handlers of the logger are the
user's code. One that waits for a lock of ours itself says nothing of that, or it would wait for its own words.
"""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING, Any, Final

from dthreading.connection.admin_client import ask_any
from dthreading.connection.notifier import INFO, logger
from dthreading.connection.os_calls import Thread
from dthreading.connection.thread_ids import thread_token
from dthreading.errors import DThreadingError, NotAllowed
from dthreading.session import ACQUIRE
from dthreading.wire.platforms import LOCK_WAIT_S

if TYPE_CHECKING:
    from types import FrameType

    from dthreading.config import Settings
    from dthreading.session import PendingCall

__all__ = ["LONG_S", "endless", "sleep"]

LONG_S: Final = 2.0
"""A wait that is longer is worth a line: by then somebody wonders."""

TOLD_MAX: Final = 8
"""So many waits that go on are told of; a thousand threads may wait at once, for one lock or for as many."""

_told: Final[dict[tuple[str, str], PendingCall]] = {}
"""By object, the wait that was told of. Its operations are single steps in C, so its users share no lock."""

endless: Final[dict[object, tuple[PendingCall, int]]] = {}
"""The long waits that no timeout ends, each with the number of its thread. By that number; and by the event loop that
the thread runs, whose tasks all wait with it."""


def sleep(call: PendingCall, most_s: float, settings: Settings) -> None:
    """Until `call` is woken, or for `most_s` seconds (-1: for ever). Returns early once, when that has taken long."""
    if call.is_long and (most_s < 0 or call.policy.interrupt_keeps):  # a Condition's waiter needs its lock back
        _wait_noted(call, most_s)
    elif call.is_long or 0 <= most_s <= LONG_S:
        _wait(call, most_s)
    elif not _wait(call, LONG_S):
        call.is_long = True
        if call.policy is ACQUIRE and logger.hears(INFO) and not _is_logging() and _is_first(call):
            with contextlib.suppress(RuntimeError):  # too many threads
                Thread(target=_tell, args=(call, settings), name="dthreading-log", daemon=True).start()


def _wait_noted(call: PendingCall, most_s: float) -> None:
    thread = thread_token()
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    blocked = (thread, (running_loop and running_loop()) or thread)
    try:
        endless.update(dict.fromkeys(blocked, (call, thread)))
        _wait(call, most_s)
    finally:
        for one in blocked:
            endless.pop(one, None)


def _wait(call: PendingCall, most_s: float) -> bool:
    """Whether it was woken."""
    while LOCK_WAIT_S > 0 and not 0 <= most_s <= LOCK_WAIT_S:
        if call.wake.acquire(True, LOCK_WAIT_S):
            return True
        most_s -= LOCK_WAIT_S
    return bool(call.wake.acquire(True, most_s))


def _is_logging() -> bool:
    """Whether the calling thread is inside a handler of some logger."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - the only way to see who calls
    while frame is not None and frame.f_globals.get("__name__") != "logging":
        frame = frame.f_back
    return frame is not None


def _is_first(call: PendingCall) -> bool:
    """Whether nobody here waits for the same and was told of, nor too many for other things."""
    for place, former in list(_told.items()):
        if former.settled or former.abandoned:
            _told.pop(place, None)
    place = (call.target.namespace, call.target.name)
    if len(_told) >= TOLD_MAX or _told.setdefault(place, call) is not call:
        return False
    if len(_told) > TOLD_MAX:  # others came at the same moment
        del _told[place]
        return False
    return True


def _tell(call: PendingCall, settings: Settings) -> None:
    target = call.target
    try:
        objects = ask_any(settings, "locks", (target.name,))
    except (OSError, DThreadingError) as error:
        if not isinstance(error.__cause__, NotAllowed):
            return  # that nobody answers is said elsewhere
        who = "another client: `dthreading locks` says to an operator by which"
    else:
        place = (target.namespace, target.name)
        who = next((_holders(known, call) for known in objects if (known["namespace"], known["name"]) == place), "")
    if who and not call.settled and not call.abandoned:
        logger.info("%r, which a thread here has waited for for more than %g s, is held by %s", target, LONG_S, who)


def _holders(known: dict[str, Any], call: PendingCall) -> str:
    """In words; empty when there are none any more."""
    here = call.session.id if call.session is not None else 0
    if known["kind"] == "Lock" and [holder["session"] for holder in known["holders"]] == [here]:
        _, thread = call.arguments
        if known["thread"] == thread:
            return "that very thread, which waits for itself: an RLock may be taken again by who has it, a Lock may not"
    told = [
        "this process" if holder["session"] == here else f"{holder['label'] or '?'!r} (session {holder['session']})"
        for holder in known["holders"]
    ]
    more = [f"{len(told) - TOLD_MAX} more"] if len(told) > TOLD_MAX else []
    return ", ".join(told[:TOLD_MAX] + more)
