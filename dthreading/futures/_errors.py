# SPDX-License-Identifier: Apache-2.0
"""The errors and warnings of executors and workers, other than those that the calls raise themselves."""

import logging

from dthreading._system.signal_masks import programs_signals
from dthreading.errors import DThreadingError


class WorkerDied(DThreadingError, RuntimeError):
    """The call has lost its worker three times, and is not tried again. Other calls are not affected."""

    __module__ = "dthreading.futures"


class TimeLimitExceeded(DThreadingError, RuntimeError):
    """The call was killed at its `time_limit`, and is not tried again.

    It is not a `TimeoutError`, which `result(timeout)` raises for a call that is still running.
    """

    __module__ = "dthreading.futures"


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a worker. Its text has the host, the process and the traceback."""


def log_warning(message: str, *arguments: object) -> None:
    """Logs a warning. Our threads block signals, so the program's handlers run under the program's own signal mask."""
    with programs_signals():
        logging.getLogger("dthreading").warning(message, *arguments, stacklevel=2)
