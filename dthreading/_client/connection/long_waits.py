# SPDX-License-Identifier: Apache-2.0
"""How a thread sleeps for an answer. A long wait is registered for deadlock detection, and logged with the holder.

A short wait pays nothing for this. A long one is logged once, from a thread of its own, since log handlers are user
code. A handler's own wait for one of our locks is not logged, or it would wait for its own record.
"""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.process.logger import INFO, logger
from dthreading._client.process.thread_ids import thread_token
from dthreading._client.session.calls import ACQUIRE
from dthreading._system.os_calls import Thread
from dthreading._system.platforms import LOCK_WAIT_S
from dthreading.errors import DThreadingError, NotAllowed

if TYPE_CHECKING:
    from types import FrameType

    from dthreading._client.session.calls import PendingCall
    from dthreading._client.settings.config import Settings

__all__ = ["LONG_S", "endless", "sleep"]

LONG_S: Final = 2.0
"""A wait that lasts longer is worth a log line."""

LOGGED_MAX: Final = 8
"""The most ongoing waits that are logged: a thousand threads may wait at once, for one lock or for as many."""

_logged: Final[dict[tuple[str, str], PendingCall]] = {}
"""The logged wait of each object. Dict operations are atomic, so it needs no lock."""

endless: Final[dict[object, tuple[PendingCall, int]]] = {}
"""Long waits without a timeout, each with its thread's token. Keyed by that token, and by the thread's event loop,
whose tasks are all blocked with it.
"""


def sleep(call: PendingCall, most_s: float, settings: Settings) -> None:
    """Sleeps until `call` is woken, or for `most_s` seconds (-1: for ever). Returns early once, after `LONG_S`."""
    if call.is_long and (most_s < 0 or call.policy.interrupt_keeps):  # a Condition's waiter needs its lock back
        _wait_registered(call, most_s)
    elif call.is_long or 0 <= most_s <= LONG_S:
        _wait(call, most_s)
    elif not _wait(call, LONG_S):
        call.is_long = True
        if call.policy is ACQUIRE and logger.is_enabled(INFO) and not _is_logging() and _is_first(call):
            with contextlib.suppress(RuntimeError):  # too many threads
                Thread(target=_log_holders, args=(call, settings), name="dthreading-log", daemon=True).start()


def _wait_registered(call: PendingCall, most_s: float) -> None:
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
    """Returns whether the call was woken."""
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
    """Registers `call` as logged, unless a wait for the same object is already, or too many others are."""
    for place, former in list(_logged.items()):
        if former.completed or former.abandoned:
            _logged.pop(place, None)
    place = (call.target.namespace, call.target.name)
    if len(_logged) >= LOGGED_MAX or _logged.setdefault(place, call) is not call:
        return False
    if len(_logged) > LOGGED_MAX:  # a race with other threads
        del _logged[place]
        return False
    return True


def _log_holders(call: PendingCall, settings: Settings) -> None:
    target = call.target
    try:
        objects = ask_any(settings, "locks", (target.name,))
    except (OSError, DThreadingError) as error:
        if not isinstance(error.__cause__, NotAllowed):
            return  # an unreachable group is logged elsewhere
        who = "another client: `dthreading locks` says to an operator by which"
    else:
        place = (target.namespace, target.name)
        who = next((_holders(known, call) for known in objects if (known["namespace"], known["name"]) == place), "")
    if who and not call.completed and not call.abandoned:
        logger.info("%r, which a thread here has waited for for more than %g s, is held by %s", target, LONG_S, who)


def _holders(known: dict[str, Any], call: PendingCall) -> str:
    """Describes the holders. Empty if there are none any more, or if the replica has not applied the call: then the
    wait is for the group, and the holders that it knows may have released long ago.
    """
    here = call.session.id if call.session is not None else 0
    threads = [waiter["thread"] for waiter in known["waiters"] if waiter["session"] == here]
    if not threads and len(known["waiters"]) == known["waiting"]:  # a long list is cut
        return ""
    if known["kind"] == "Lock" and [holder["session"] for holder in known["holders"]] == [here]:
        _, thread = call.arguments
        if known["thread"] == thread and thread in threads:
            return "that very thread, which waits for itself: an RLock may be taken again by who has it, a Lock may not"
    names = [
        "this process" if holder["session"] == here else f"{holder['label'] or '?'!r} (session {holder['session']})"
        for holder in known["holders"]
    ]
    more = [f"{len(names) - LOGGED_MAX} more"] if len(names) > LOGGED_MAX else []
    return ", ".join(names[:LOGGED_MAX] + more)
