# SPDX-License-Identifier: Apache-2.0
"""What psutil shows of a process, for systems other than Linux. It is a dependency there."""

import functools
from types import ModuleType
from typing import Final, cast

from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_POSIX

__all__ = ["attribute", "load_psutil", "parent_of", "pids", "start_time"]


PID_MAX: Final = 2**31 - 1
"""The largest C int. A pid may come from the network, and psutil cannot convert a larger one."""

TICKS_PER_SECOND: Final = 100
"""The unit of start times, as in /proc on Linux."""

UNKNOWN_START: Final = 1
"""The start time of a process that may be running, but cannot be inspected."""


@functools.cache
def load_psutil() -> ModuleType:
    """Imports and returns psutil. Linux, where it need not be installed, also imports this module."""
    with loading():
        import psutil  # noqa: PLC0415
    return cast("ModuleType", psutil)


def pids() -> list[int]:
    """The ids of all processes."""
    return list(load_psutil().pids())


def start_time(pid: int) -> int:
    """When the process started, in hundredths of a second; 0 if it is not running.

    Returns `UNKNOWN_START` if the process cannot be inspected.
    """
    psutil = load_psutil()
    if not 0 < pid <= PID_MAX:
        return 0
    try:
        process = psutil.Process(pid)
        if IS_POSIX and process.status() == psutil.STATUS_ZOMBIE:
            return 0
        # On macOS `create_time()` changes when the clock is set. The private `_ident`, by which psutil compares
        # processes, has a stable time, so it is preferred where it exists.
        _, seconds = getattr(process, "_ident", (pid, None))
        if not seconds:
            seconds = process.create_time()
        return round(TICKS_PER_SECOND * float(seconds)) or UNKNOWN_START  # 0 would mean that it is not running
    except psutil.NoSuchProcess:
        return 0
    except psutil.Error, OSError:
        return UNKNOWN_START


def parent_of(pid: int, began: int) -> int:
    """The pid of the parent of the process that has this pid and start time; 0 if there is none."""
    if IS_POSIX:
        return attribute(pid, "ppid", default=0)
    creator = _creator(pid, began)
    # Windows keeps the pid of a parent that has exited, and a younger process may have it now.
    if UNKNOWN_START < start_time(creator) <= began:
        return creator
    return 0


@functools.lru_cache(maxsize=1024)
def _creator(pid: int, _began: int) -> int:
    """The pid of the process that has created this one, which is cached since Windows lists all processes to find it.

    `_began` is only part of the cache's key, because pids are reused.
    """
    return attribute(pid, "ppid", default=0)


def attribute[T](pid: int, name: str, default: T) -> T:
    """Calls the method `name` of `psutil.Process`. Returns `default` if the process is gone or inaccessible."""
    psutil = load_psutil()
    try:
        return cast("T", getattr(psutil.Process(pid), name)())
    except psutil.Error, OSError:
        return default
