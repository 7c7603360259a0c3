# SPDX-License-Identifier: Apache-2.0
"""Defines the server's exit codes and the exception that carries one, and handles the signals that stop it."""

import os
import signal
import sys
from collections.abc import Callable
from enum import IntEnum
from typing import Final
lazy import asyncio

# --- exit codes


class ExitCode(IntEnum):
    """The reasons for which the server exits, as supervisors and scripts see them."""

    STOPPED = 0
    """Asked to stop (SIGTERM, SIGINT, or an embedded group that nobody uses), and stopped cleanly."""
    FAILED = 1
    """An internal error; the log has the details. Restarting is safe."""
    REFUSED = 2
    """Bad options, or a data directory, address or secret that cannot be used. Restarting changes nothing."""
    DISK_FAILED = 3
    """Writing or syncing the log failed. Acknowledged entries are on the disks of a quorum; check this disk first."""
    TAKEN = 4
    """Another process holds the data directory. For the embedded group this is normal: it is running already."""
    DATA_GONE = 5
    """The data is damaged or gone, or the history differs from another member's. This replica must not vote again."""
    REMOVED = 6
    """This replica was removed from its group. Ids are never reused, so its directory cannot rejoin."""
    DIVERGED = 7
    """This replica's state differs from the majority's, because of bad memory or a bug. Replace the replica."""


class FatalError(Exception):
    """The process has to exit with `code`; the text is one sentence for the operator."""

    def __init__(self, code: ExitCode, message: str) -> None:
        super().__init__(message)
        self.code = code


EXIT_CODES_HELP: Final = """exit codes:
  0  it was asked to stop, and stopped cleanly
  1  an internal error; the log has the details
  2  bad options, or an address, secret or data directory that cannot be used
  3  writing or syncing the log failed
  4  another process holds the data directory
  5  its data is damaged or gone, or its history differs from another member's
  6  this replica was removed from its group, and cannot rejoin it
  7  its state differs from the majority's, so it must be replaced
"""


# --- signals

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
    """Ends the process as an unhandled SIGHUP would, since a supervisor may not restart it after exit code 0."""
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
