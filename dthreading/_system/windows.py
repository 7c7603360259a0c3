# SPDX-License-Identifier: Apache-2.0
"""Wraps the calls of Windows that the standard library lacks: job objects, shared opening, and pipes that do not block.

This module can be imported only on Windows.
"""

import ctypes
import errno
import msvcrt
import os
import subprocess
import sys
from collections.abc import Sequence
from ctypes import wintypes
from typing import Any, Final

import psutil

assert sys.platform == "win32"  # makes type checkers skip this module on other systems


_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
# The default result type of ctypes is a C int, which is too small for a handle.
_kernel.CreateFileW.restype = _kernel.CreateJobObjectW.restype = _kernel.OpenProcess.restype = wintypes.HANDLE

_INVALID_HANDLE: Final = wintypes.HANDLE(-1).value
_GENERIC_READ_WRITE: Final = wintypes.DWORD(0xC000_0000)
_SHARE_READ_WRITE_DELETE: Final = 7
_CREATE_ALWAYS: Final = 2
_OPEN_EXISTING: Final = 3
_OPEN_ALWAYS: Final = 4
_ERROR_LOCK_VIOLATION: Final = 33
_FILE_FLAG_BACKUP_SEMANTICS: Final = 0x0200_0000  # without it, no directory can be opened

_CREATE_SUSPENDED: Final = 4
_PROCESS_SET_QUOTA_TERMINATE: Final = 0x101
_JOB_EXTENDED_LIMITS: Final = 9
_LIMIT_PROCESS_MEMORY: Final = 0x100
_LIMIT_BREAKAWAY_OK: Final = 0x800
_LIMIT_KILL_ON_JOB_CLOSE: Final = 0x2000


def _checked(result: int | None) -> int:
    """Returns the result of a Windows call, or raises OSError if it indicates a failure."""
    if not result or result == _INVALID_HANDLE:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


def open_shared(path: str | os.PathLike[str], flags: int = 0) -> int:
    """Opens a file or directory for reading and writing. Unlike `os.open`, it lets the open file be renamed or removed.

    Of the `flags`, only O_CREAT and O_TRUNC count.
    """
    if flags & os.O_TRUNC:
        disposition = _CREATE_ALWAYS
    elif flags & os.O_CREAT:
        disposition = _OPEN_ALWAYS
    else:
        disposition = _OPEN_EXISTING
    name = os.fspath(path)
    handle = _kernel.CreateFileW(
        name, _GENERIC_READ_WRITE, _SHARE_READ_WRITE_DELETE, None, disposition, _FILE_FLAG_BACKUP_SEMANTICS, None
    )
    return msvcrt.open_osfhandle(_checked(handle), os.O_NOINHERIT)


def lock_byte(descriptor: int, offset: int) -> None:
    """Locks one byte until the file is closed. Raises BlockingIOError if it is locked already."""
    handle = wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))
    result = _kernel.LockFile(handle, offset, 0, 1, 0)  # the offset and the length, each as its low and high half
    if not result and ctypes.get_last_error() == _ERROR_LOCK_VIOLATION:
        raise BlockingIOError(errno.EAGAIN, "the file is locked")
    _checked(result)


def is_readable(pipe: int) -> bool:
    """Returns whether a read of that descriptor would return at once, with data or at the end of the pipe."""
    handle = wintypes.HANDLE(msvcrt.get_osfhandle(pipe))
    available = wintypes.DWORD()
    is_open = _kernel.PeekNamedPipe(handle, None, 0, None, ctypes.byref(available), None)
    return not is_open or available.value > 0


def read_available(pipe: int, size: int) -> bytes:
    """Like `os.read` of a non-blocking pipe."""
    if not is_readable(pipe):
        raise BlockingIOError(errno.EAGAIN, "the pipe is empty")
    return os.read(pipe, size)


def start_detached(popen: type[subprocess.Popen[bytes]], command: Sequence[str], **options: Any) -> None:
    """Starts a process that outlives this one's console and, if that is allowed, its job."""
    flags = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
    try:
        process = popen(command, creationflags=flags | subprocess.CREATE_BREAKAWAY_FROM_JOB, **options)
    except PermissionError:  # this process's job allows no breakaway
        process = popen(command, creationflags=flags, **options)
    process.returncode = 0  # otherwise the object warns that nobody has waited for it


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_ = (
        ("user_times", ctypes.c_int64 * 2),
        ("flags", wintypes.DWORD),
        ("working_set_sizes", ctypes.c_size_t * 2),
        ("active_processes", wintypes.DWORD),
        ("affinity", ctypes.c_size_t),
        ("priority_classes", wintypes.DWORD * 2),
    )


class _ExtendedLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (
        ("basic", _BasicLimits),
        ("io_counters", ctypes.c_uint64 * 6),
        ("process_memory", ctypes.c_size_t),
        ("job_memory", ctypes.c_size_t),
        ("peak_memory", ctypes.c_size_t * 2),
    )


class JobObject:
    """Processes and their descendants, which Windows kills when this process ends, however it ends.

    Args:
        memory_bytes: the most memory that each process may commit; 0 for no limit.
        allows_breakaway: whether the processes may start others outside the job.

    """

    def __init__(self, *, memory_bytes: int = 0, allows_breakaway: bool = False) -> None:
        self._handle = wintypes.HANDLE(_checked(_kernel.CreateJobObjectW(None, None)))
        limits = _ExtendedLimits(process_memory=min(memory_bytes, sys.maxsize))
        limits.basic.flags = _LIMIT_KILL_ON_JOB_CLOSE
        if memory_bytes:
            limits.basic.flags |= _LIMIT_PROCESS_MEMORY
        if allows_breakaway:
            limits.basic.flags |= _LIMIT_BREAKAWAY_OK
        self._set_limits(limits)

    def add(self, pid: int) -> None:
        """Adds a running process, but not the children that it has already."""
        process = wintypes.HANDLE(_checked(_kernel.OpenProcess(_PROCESS_SET_QUOTA_TERMINATE, False, pid)))
        try:
            _checked(_kernel.AssignProcessToJobObject(self._handle, process))
        finally:
            _kernel.CloseHandle(process)

    def start(self, command: Sequence[str], *, creationflags: int = 0, **options: Any) -> subprocess.Popen[Any]:
        """Like `subprocess.Popen`. The process is in the job before it runs."""
        process = subprocess.Popen(command, creationflags=creationflags | _CREATE_SUSPENDED, **options)  # noqa: S603
        try:
            self.add(process.pid)
            psutil.Process(process.pid).resume()
        except BaseException:
            with process:  # closes its pipes and waits for it
                process.kill()
            raise
        return process

    def kill(self) -> None:
        """Kills the processes, with the exit code 1, and closes the job. Does nothing if it is closed."""
        if self._handle.value:
            _kernel.TerminateJobObject(self._handle, 1)
            self._close()

    def release(self) -> None:
        """Closes the job, and lets the processes go on. Does nothing if it is closed."""
        if self._handle.value:
            self._set_limits(_ExtendedLimits())  # clears _LIMIT_KILL_ON_JOB_CLOSE
            self._close()

    def _set_limits(self, limits: _ExtendedLimits) -> None:
        size = ctypes.sizeof(limits)
        _checked(_kernel.SetInformationJobObject(self._handle, _JOB_EXTENDED_LIMITS, ctypes.byref(limits), size))

    def _close(self) -> None:
        _kernel.CloseHandle(self._handle)
        self._handle.value = None
