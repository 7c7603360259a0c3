# SPDX-License-Identifier: Apache-2.0
"""Puts a thread to sleep until its answer arrives, and explains the waits that become long.

A short wait pays nothing for this. After `LONG_S`, a wait without a timeout is listed in `endless_waits`, where
deadlock detection finds it (see `deadlock_reports`). A long wait for a lock or semaphore also gets a log line that
names the holders.

That line has the level INFO. In a notebook or an interactive shell it is printed if the log would hide it. A cell that
is run again may wait for the lock that its last run has taken, and would hang without a word. Cells run in the main
thread, so the line is repeated for each of its waits. Other threads may wait all the time, and get each line once.

The line is also printed if an unnamed lock is held by the waiting thread itself, or by a process that has started this
one. With `threading` those would be different locks, and the holder may well be waiting for the waiter.

A separate thread asks the group and logs the line, since log handlers are user code. A handler's own wait for one of
our locks is not logged, or the handler would wait for its own record.
"""

import contextlib
import socket
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, Final, NamedTuple
lazy import asyncio

from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.process.logger import INFO, logger, warn, warn_once
from dthreading._client.process.threads import thread_token
from dthreading._client.session.calls import PendingCall, Target
from dthreading._client.settings.config import Settings
from dthreading._system import processes, unpatched
from dthreading._system.os_calls import Thread, getpid
from dthreading._system.platforms import LOCK_WAIT_S
from dthreading._system.signal_masks import programs_signals
from dthreading.errors import DThreadingError, NotAllowed
from dthreading.wire.messages import Lifetime
lazy from dthreading.wire.admin.answers import ShownObject

# --- Logging the holders

LOGGED_MAX: Final = 8
"""The most ongoing waits that are logged: a thousand threads may wait at once, for one lock or for as many."""

HOLDERS_MAX: Final = 8
"""The most holders that a log line names."""

_WAITS_FOR_ITSELF: Final = "that very thread, which waits for itself: unlike an RLock, a Lock is not reentrant"

_logged: Final[dict[tuple[str, str, str], PendingCall]] = {}
"""The logged wait of each object, by its address. Dict operations are atomic, so it needs no lock."""


def is_worth_logging(target: Target) -> bool:
    """Returns whether anybody might see the log line about a wait for that object."""
    return is_unnamed(target) or _shows_all()


def is_unnamed(target: Target) -> bool:
    """Returns whether the object has no name, and is shared only because it is made at the top of a file."""
    return bool(target.owner) and target.lifetime == Lifetime.AUTOMATIC


def _shows_all() -> bool:
    is_interactive = hasattr(sys, "ps1")  # the interactive interpreter sets that prompt, and so does IPython
    return is_interactive or logger.is_enabled(INFO)


def log_in_background(call: PendingCall, settings: Settings, waited_s: float) -> None:
    """Starts a thread that logs the holders, unless this wait is not to be logged. It does not wait for the group."""
    if _is_in_log_handler() or not _claim_log_line(call):
        return
    is_main_thread = unpatched.get_ident() == unpatched.main_thread().ident
    arguments = call, settings, waited_s, warn if is_main_thread else warn_once
    with contextlib.suppress(RuntimeError), programs_signals():  # RuntimeError: too many threads
        Thread(target=_log_holders, args=arguments, name="dthreading-log", daemon=True, is_brief=True).start()


def _is_in_log_handler() -> bool:
    """Returns whether the calling thread is inside a log handler, judged by a frame of `logging` on its stack."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 - the only way to see who calls
    while frame is not None and frame.f_globals.get("__name__") != "logging":
        frame = frame.f_back
    return frame is not None


def _claim_log_line(call: PendingCall) -> bool:
    """Returns whether this wait is to be logged: only one for each object is, and `LOGGED_MAX` at a time."""
    for former_key, former in list(_logged.items()):
        if former.completed or former.abandoned:
            _logged.pop(former_key, None)
    key = call.target.address
    if len(_logged) >= LOGGED_MAX or _logged.setdefault(key, call) is not call:
        return False
    if len(_logged) > LOGGED_MAX:  # a race with other threads
        _logged.pop(key, None)  # one of them may have removed it, if the call has just ended
        return False
    return True


def _log_holders(call: PendingCall, settings: Settings, waited_s: float, print_line: Callable[[str], None]) -> None:
    """Runs in a thread of its own, and logs the holders unless the call has ended by the time they are known.

    `print_line` shows the line in an interactive session whose log would hide it.
    """
    who = _ask_for_holders(call, settings)
    if not who or call.completed or call.abandoned:
        return
    line = f"{call.target!r}, which a thread here has awaited for more than {waited_s:g} s, is held by {who}"
    advice = _advice(who) if is_unnamed(call.target) else ""
    if logger.is_enabled(INFO):
        logger.info("%s%s", line, advice)
    elif _shows_all():
        print_line(f"{line}{advice}")
    elif advice:
        warn_once(f"{line}{advice}")


def _advice(who: str) -> str:
    """Returns advice to append for an unnamed object whose holders are `who`, or "" if they are unrelated to the
    waiter.
    """
    if who == _WAITS_FOR_ITSELF:
        return ". If its file is both run and imported, and each is to have a lock of its own, pass private=True"
    host = socket.gethostname()
    if any(f" {host}:{pid}'" in who for pid in _ancestors()):  # a label ends with its host and pid
        return (
            ", which has started this process. If that process waits for this one, they are deadlocked. All processes"
            " that load a file share the locks at its top: to give each its own, pass private=True, and do not start"
            " them by fork"
        )
    return ""


def _ancestors() -> Iterator[int]:
    """Yields the pid of this process's parent, and so on."""
    seen = set()  # on Windows, the pid of a parent that has exited may be reused
    process = processes.find(getpid())
    while process is not None and process.parent not in seen:
        seen.add(process.parent)
        yield process.parent
        process = processes.find(process.parent)


def _ask_for_holders(call: PendingCall, settings: Settings) -> str:
    """Describes who holds the object that `call` waits for. Returns "" if there is nothing to report."""
    target = call.target
    try:
        objects = ask_any(settings, "locks", (target.name,))
    except NotAllowed:
        return "another client, which an operator can look up with `dthreading locks`"
    except OSError, DThreadingError:
        return ""  # an unreachable group is logged elsewhere
    for lock in objects:
        if lock["namespace"] == target.namespace and lock["name"] == target.name:
            return _holders(lock, call)
    return ""


def _holders(lock: ShownObject, call: PendingCall) -> str:
    """Describes the holders of `lock`. Returns "" if there are none, or if the replica has not applied `call`.

    In the second case the caller waits for the group and not for a holder, and the replica's list may be outdated.
    """
    session_id = call.session.id if call.session is not None else 0  # 0 matches no holder or waiter
    our_waiting_threads = [waiter["thread"] for waiter in lock["waiters"] if waiter["session"] == session_id]
    lists_all_waiters = len(lock["waiters"]) == lock["waiting"]  # the replica truncates a long list
    if lists_all_waiters and not our_waiting_threads:
        return ""
    is_held_here = [holder["session"] for holder in lock["holders"]] == [session_id]
    if lock["kind"] == "Lock" and is_held_here:
        _, thread = call.arguments
        if lock["thread"] == thread and thread in our_waiting_threads:
            return _WAITS_FOR_ITSELF
    return _holder_names(lock, session_id)


def _holder_names(lock: ShownObject, session_id: int) -> str:
    """Lists up to `HOLDERS_MAX` holders of `lock`. `session_id` is that of this process."""
    names = []
    for holder in lock["holders"]:
        if holder["session"] == session_id:
            names.append("this process")
        else:
            label = holder["label"] or "?"
            names.append(f"{label!r} (session {holder['session']})")
    if len(names) > HOLDERS_MAX:
        names[HOLDERS_MAX:] = [f"{len(names) - HOLDERS_MAX} more"]
    return ", ".join(names)


# --- Sleeping

NO_LIMIT: Final = -1
"""The `most_s` of a wait without a timeout. It is the value that a lock's `acquire` takes for that."""

LONG_S: Final = 2.0
"""A wait that lasts longer is worth a log line."""


class _EndlessWait(NamedTuple):
    call: PendingCall
    thread: int
    """The token of the waiting thread."""


endless_waits: Final[dict[object, _EndlessWait]] = {}
"""The long waits that no timeout is sure to end, which `deadlock_reports` reads.

Each is stored under its thread's token, and also under the thread's event loop, whose tasks are all blocked with it.
"""


def sleep(call: PendingCall, most_s: float, settings: Settings) -> None:
    """Sleeps until `call` is woken, or for `most_s` seconds, which may be `NO_LIMIT`.

    After `LONG_S` it marks the call as long and returns early, once. The caller is expected to call it in a loop.
    """
    # A Condition's wait (`defers_interrupt`) can deadlock despite its timeout, since it must get its lock back.
    if call.is_long and (most_s < 0 or call.policy.defers_interrupt):
        _wait_registered(call, most_s)
    elif call.is_long or 0 <= most_s <= LONG_S:  # it is marked already, or ends too soon to become long
        _wait(call, most_s)
    elif not _wait(call, LONG_S):
        call.is_long = True
        if call.policy.is_acquire and is_worth_logging(call.target):
            log_in_background(call, settings, LONG_S)


def watch_awaited(calls: list[PendingCall], settings: Settings) -> asyncio.TimerHandle:
    """Starts a timer that logs the holder for which a coroutine waits. `calls` has the current attempt, if any.

    Deadlock detection ignores a task whose future can be reached from a timer, since that timer may be its timeout (see
    `task_waits`). This timer must not hide a deadlock in that way. It refers to the call only through the list `calls`,
    and the search does not look into lists.
    """
    loop: Any = running_loop()
    timer: asyncio.TimerHandle = loop.call_later(LONG_S, _log_awaited, calls, settings)
    return timer


def _log_awaited(calls: list[PendingCall], settings: Settings) -> None:
    for call in calls.copy():
        log_in_background(call, settings, LONG_S)


def _wait_registered(call: PendingCall, most_s: float) -> None:
    """Waits as `_wait` does, and is listed in `endless_waits` meanwhile."""
    thread = thread_token()
    keys: list[object] = [thread]
    if loop := running_loop():
        keys.append(loop)
    outer = {
        key: endless_waits[key] for key in keys if key in endless_waits
    }  # the wait that a signal handler has interrupted
    try:
        endless_waits.update(dict.fromkeys(keys, _EndlessWait(call, thread)))
        _wait(call, most_s)
    finally:
        for key in keys:
            endless_waits.pop(key, None)
        endless_waits.update(outer)


def running_loop() -> object:
    """Returns the calling thread's event loop, or None, without importing asyncio."""
    get_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    if get_loop is None:
        return None
    return get_loop()


def _wait(call: PendingCall, most_s: float) -> bool:
    """Sleeps for `most_s` at most, and returns whether the call was woken.

    On Windows it sleeps in several parts, since Ctrl-C cannot interrupt the wait for a lock there.
    """
    while LOCK_WAIT_S > 0 and not 0 <= most_s <= LOCK_WAIT_S:  # `LOCK_WAIT_S` is positive only on Windows
        if call.wake.acquire(True, LOCK_WAIT_S):
            return True
        most_s -= LOCK_WAIT_S  # `NO_LIMIT` stays negative, so that wait never leaves the loop
    return bool(call.wake.acquire(True, most_s))
