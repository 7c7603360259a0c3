# SPDX-License-Identifier: Apache-2.0
"""Writes the service thread's log lines from another thread.

Handlers of the logger are the user's code. One may put records into a queue of ours, and its own lock may be held by a
thread that waits for the group just then: whoever brings all answers must never wait for either.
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

__all__ = ["INFO", "by_another", "complain", "finish", "logger"]

UNTOLD_MAX: Final = 1000
"""What waits for a handler that does not come back; the oldest gives way."""

LAST_S: Final = 1.0
"""How long the end of the process waits for a handler."""


def complain() -> None:
    """Tells of the present error of the user's code as of one that ends its thread; but this thread goes on."""
    with contextlib.suppress(BaseException):
        threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), threading.current_thread())))


class _Worker:
    """Runs what it is given, in order, in a thread that ends when there is nothing more."""

    def __init__(self) -> None:
        self._untold: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque(maxlen=UNTOLD_MAX)
        self._running = _thread.allocate_lock()
        """Held for whoever runs them."""

    def tell(self, call: Callable[..., object], *arguments: Any) -> None:
        self._untold.append((call, arguments))
        if self._running.acquire(blocking=False):
            try:
                threading.Thread(target=self._run, name="dthreading-log", daemon=True).start()
            except RuntimeError:  # too many threads, or the interpreter's end: better here than not at all
                self._run()

    def _run(self) -> None:
        begun = True
        while begun:
            while self._untold:
                call, arguments = self._untold.popleft()
                try:
                    call(*arguments)
                except BaseException:  # noqa: BLE001 - sys.exit() in a handler, too
                    complain()
            self._running.release()
            begun = bool(self._untold) and self._running.acquire(blocking=False)  # something may have come since


_teller = _Worker()
_silent: Final[set[int]] = set()
"""Threads that leave the telling to another."""


@contextlib.contextmanager
def by_another() -> Iterator[None]:
    """The calling thread serves a client: meanwhile another one tells what it has to say."""
    me = _thread.get_ident()
    _silent.add(me)
    try:
        yield
    finally:
        _silent.discard(me)


def _tell(call: Callable[..., object], *arguments: Any) -> None:
    if _thread.get_ident() in _silent:
        _teller.tell(call, *arguments)
    else:
        call(*arguments)


def finish() -> None:
    """Waits for a moment until all is told: the process is about to end."""
    told = _thread.allocate_lock()
    told.acquire()
    _tell(told.release)
    told.acquire(True, LAST_S)


DEBUG, INFO, WARNING, ERROR = 10, 20, 30, 40
"""As `logging` numbers them."""


class _Logger:
    """The logger `dthreading`. A record says who made it, and when.

    It does not load `logging`, which takes milliseconds: too long for a short program, and too late for the service
    thread. Where nobody else has, nobody has said what to do with records, and they are shown as that shows them then.
    """

    def hears(self, level: int) -> bool:
        """Whether anybody does who would be told of that."""
        logger = _of_program()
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
        if not self.hears(level):
            return
        error = sys.exception() if isinstance(exc_info, bool) else exc_info
        shown = None if error is None else (type(error), error, error.__traceback__)
        logger = _of_program()
        if logger is None:
            _tell(_show, text, arguments, shown)
            return
        caller = sys._getframe(2)  # noqa: SLF001 - as `logging` itself finds it
        code = caller.f_code
        record = logger.makeRecord(
            logger.name, level, code.co_filename, caller.f_lineno, text, arguments, shown, code.co_name
        )
        _tell(logger.handle, record)


_found: Final[list[logging.Logger]] = []


def _of_program() -> logging.Logger | None:
    """None: the program has not loaded `logging`, or is about to."""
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
    with contextlib.suppress(Exception):  # there may be no standard error, or nobody who reads it
        sys.stderr.write(f"{text % arguments if arguments else text}\n")
        sys.stderr.flush()
        if error is not None:
            sys.__excepthook__(*error)


logger: Final = _Logger()


def _begin_anew() -> None:
    """In a forked child, which has one thread."""
    global _teller  # noqa: PLW0603 - the former one's thread is the parent's
    _teller = _Worker()
    _silent.clear()


def _ask_ahead() -> None:
    """A fork holds the lock of `logging`, which takes it for what it was never asked before; and the child's first
    hooks may call the group meanwhile.
    """
    for level in (DEBUG, INFO, WARNING, ERROR):
        logger.hears(level)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_ask_ahead, after_in_child=_begin_anew)
