# SPDX-License-Identifier: Apache-2.0
"""The signals that ask a replica to stop."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from typing import Final

__all__ = ["die_of_hangup", "ignore_stop_signals", "on_hangup", "on_stop_signals"]

if sys.platform == "win32":
    _STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGBREAK)
else:
    _STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


def on_stop_signals(loop: asyncio.AbstractEventLoop, action: Callable[[], object]) -> None:
    """Makes the loop call `action` for each stop signal."""
    for number in _STOP_SIGNALS:
        if sys.platform == "win32":  # the handler runs when the loop wakes for its next timer
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(action))
        else:
            loop.add_signal_handler(number, action)
            # Our parent may use `sigwait`, and then we inherit the signal blocked.
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])


def on_hangup(loop: asyncio.AbstractEventLoop, action: Callable[[], object]) -> None:
    """Makes the loop call `action` for SIGHUP, unless that is ignored, as under nohup or in process 1."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN and os.getpid() != 1:
        loop.add_signal_handler(signal.SIGHUP, action)


def die_of_hangup() -> None:
    """Ends the process as an unhandled SIGHUP would. A supervisor may not restart one that exits with 0."""
    if sys.platform != "win32":
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
        signal.raise_signal(signal.SIGHUP)


def ignore_stop_signals() -> None:
    """Ignores stop signals from now on, even after the loop has removed its handlers. For the main thread only."""
    if sys.platform == "win32":
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
    else:
        # SIG_IGN would not last: closing the loop restores the default handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, [*_STOP_SIGNALS, signal.SIGHUP])
