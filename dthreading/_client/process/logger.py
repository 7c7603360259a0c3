# SPDX-License-Identifier: Apache-2.0
"""The package's logger, which hands the service thread's records to another thread.

Log handlers are user code. One may put records into a queue of ours, and its lock may be held by a thread that is
waiting for the group. The service thread delivers all answers, so it must never wait for either.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import sys
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import logging
    from collections.abc import Callable, Iterator
    from types import TracebackType

__all__ = ["INFO", "finish", "in_background", "logger", "report_exception"]

QUEUED_MAX: Final = 1000
"""The most records that are queued behind a blocked handler. The oldest are dropped."""

FINISH_S: Final = 1.0
"""How long an exiting process waits for a handler."""


def report_exception() -> None:
    """Reports the current exception, raised by user code, through `threading.excepthook`. This thread continues."""
    with contextlib.suppress(BaseException):
        threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), threading.current_thread())))


class _Worker:
    """Runs functions in order, in a thread that exits when the queue is empty."""

    def __init__(self) -> None:
        self._queue: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque(maxlen=QUEUED_MAX)
        self._running = _thread.allocate_lock()
        """Held on behalf of the thread that runs them."""

    @property
    def is_busy(self) -> bool:
        """Whether a function is queued or running. They are checked in the order in which it passes through them."""
        return bool(self._queue) or self._running.locked()

    def submit(self, call: Callable[..., object], *arguments: Any) -> None:
        self._queue.append((call, arguments))
        if self._running.acquire(blocking=False):
            try:
                threading.Thread(target=self._run, name="dthreading-log", daemon=True).start()
            except RuntimeError:  # too many threads, or interpreter shutdown: better here than not at all
                self._run()

    def _run(self) -> None:
        begun = True
        while begun:
            while self._queue:
                call, arguments = self._queue.popleft()
                try:
                    call(*arguments)
                except BaseException:  # noqa: BLE001 - sys.exit() in a handler, too
                    report_exception()
            self._running.release()
            begun = bool(self._queue) and self._running.acquire(blocking=False)  # more may have been queued since


_worker = _Worker()
_serving: Final[set[int]] = set()
"""Threads whose records are handled by the worker."""


@contextlib.contextmanager
def in_background() -> Iterator[None]:
    """Within this block, the calling thread's records are handled by the worker."""
    me = _thread.get_ident()
    _serving.add(me)
    try:
        yield
    finally:
        _serving.discard(me)


def _dispatch(call: Callable[..., object], *arguments: Any) -> None:
    if _thread.get_ident() in _serving:
        _worker.submit(call, *arguments)
    else:
        call(*arguments)


def finish() -> None:
    """Waits briefly until all records are handled, because the process is about to exit."""
    if _worker.is_busy:
        done = _thread.allocate_lock()
        done.acquire()
        _worker.submit(done.release)
        done.acquire(True, FINISH_S)


DEBUG, INFO, WARNING, ERROR = 10, 20, 30, 40
"""The levels of `logging`."""


class _Logger:
    """A front for the logger `dthreading`. Records are created in the calling thread, so they show its name and time.

    It does not import `logging`, which takes milliseconds: too long for a short program, and too late for the service
    thread. If the program has not imported it, it is unconfigured, and records are printed as `logging.lastResort`
    would.
    """

    def is_enabled(self, level: int) -> bool:
        """Whether a record of that level would be handled."""
        logger = _real_logger()
        return level >= WARNING if logger is None else logger.isEnabledFor(level)

    def debug(self, text: str, *arguments: object) -> None:
        self._log(DEBUG, text, arguments)

    def info(self, text: str, *arguments: object) -> None:
        self._log(INFO, text, arguments)

    def warning(self, text: str, *arguments: object, exc_info: BaseException | bool | None = None) -> None:
        self._log(WARNING, text, arguments, exc_info)

    def error(self, text: str, *arguments: object, exc_info: BaseException | bool | None = None) -> None:
        self._log(ERROR, text, arguments, exc_info)

    def exception(self, text: str, *arguments: object) -> None:
        self._log(ERROR, text, arguments, exc_info=True)

    def _log(
        self, level: int, text: str, arguments: tuple[object, ...], exc_info: BaseException | bool | None = None
    ) -> None:
        if not self.is_enabled(level):
            return
        error = sys.exception() if isinstance(exc_info, bool) else exc_info
        shown = None if error is None else (type(error), error, error.__traceback__)
        logger = _real_logger()
        if logger is None:
            _dispatch(_show, text, arguments, shown)
            return
        caller = sys._getframe(2)  # noqa: SLF001 - as `logging` itself finds it
        code = caller.f_code
        record = logger.makeRecord(
            logger.name, level, code.co_filename, caller.f_lineno, text, arguments, shown, code.co_name
        )
        _dispatch(logger.handle, record)


_found: Final[list[logging.Logger]] = []


def _real_logger() -> logging.Logger | None:
    """The real logger; None if the program has not imported `logging`, or is still importing it."""
    if not _found:
        get = getattr(sys.modules.get("logging"), "getLogger", None)
        if get is None:
            return None
        _found.append(get("dthreading"))
    return _found[0]


def _show(
    text: str,
    arguments: tuple[object, ...],
    error: tuple[type[BaseException], BaseException, TracebackType | None] | None,
) -> None:
    with contextlib.suppress(Exception):  # stderr may be missing or closed
        sys.stderr.write(f"{text % arguments if arguments else text}\n")
        sys.stderr.flush()
        if error is not None:
            sys.__excepthook__(*error)


logger: Final = _Logger()


def _after_fork_in_child() -> None:
    """The child has only one thread."""
    global _worker  # noqa: PLW0603 - the old worker's thread stayed in the parent
    _worker = _Worker()
    _serving.clear()


def _before_fork() -> None:
    """Fills the level cache of `logging`. A cache miss takes its lock, which is held across a fork, and the child's
    first hooks may call the group before it is released.
    """
    for level in (DEBUG, INFO, WARNING, ERROR):
        logger.is_enabled(level)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_child=_after_fork_in_child)
