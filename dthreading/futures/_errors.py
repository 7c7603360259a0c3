# SPDX-License-Identifier: Apache-2.0
"""The errors and warnings of executors and workers, other than those that the calls raise themselves."""

import logging

from dthreading._system.signal_masks import programs_signals
from dthreading.errors import DThreadingError


class WorkerDied(DThreadingError, RuntimeError):
    """Raised by a future whose call has lost its worker three times.

    The executor does not try the call again. Other calls are not affected.
    """

    __module__ = "dthreading.futures"


class TimeLimitExceeded(DThreadingError, RuntimeError):
    """Raised by a future whose call was killed because it ran for longer than the executor's `time_limit`.

    The executor does not try the call again. This error is not a `TimeoutError`, so you can tell it from the error that
    `future.result(timeout)` raises for a call that is still running.
    """

    __module__ = "dthreading.futures"


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker. Its text has the host, the process and the traceback."""


def log_warning(message: str, *arguments: object) -> None:
    """Logs a warning. Our threads block signals, so the program's handlers run under the program's own signal mask."""
    with programs_signals():
        logging.getLogger("dthreading").warning(message, *arguments, stacklevel=2)
