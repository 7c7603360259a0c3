# SPDX-License-Identifier: Apache-2.0
"""The exceptions of futures, other than those that the calls raise themselves."""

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
