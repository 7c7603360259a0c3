# SPDX-License-Identifier: Apache-2.0
"""Divides the process's file descriptors among connections, watched processes and its own files.

A replica that cannot open its next log segment has to stop. So it accepts only as many connections as leave enough
descriptors for its own files, and watches clients' processes with the descriptors that no connection uses at present.

A connection takes precedence over a watch, because a client without a connection cannot work, whereas one without a
watch only keeps its locks until its lease expires. For example, a limit of 4,096 leaves 3,896 descriptors. They suffice
for 1,948 local clients that are all watched. Each further connection ends one watch.
"""

import errno
import os
from typing import Final

from dthreading._system.platforms import IS_LINUX, IS_POSIX

if IS_POSIX:
    import resource


CONNECTIONS_MIN: Final = 16
"""The number of connections that are accepted however low the limit on descriptors is."""

OTHER_DESCRIPTORS: Final = 200
"""The descriptors that are reserved for log segments, snapshots, links to other replicas and the event loop."""

PROCESSES_MAX: Final = 4000
"""The most local processes that are watched, at a descriptor each: as many Python programs as fit on a machine. The
locks of any others pass on when their leases expire.
"""

WINDOWS_CONNECTIONS_MAX: Final = 400
"""On Windows `select` takes 512 sockets. The rest are for other replicas, workers, the page and metrics."""

PORTABLE_DESCRIPTORS_MAX: Final = 10240
"""macOS refuses a higher limit (OPEN_MAX), even where it reports that there is none."""


def raise_descriptor_limit(connections_max: int) -> int:
    """Raises RLIMIT_NOFILE as far as needed and allowed. Returns how many connections then fit."""
    if not IS_POSIX:
        return min(connections_max, WINDOWS_CONNECTIONS_MAX)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = connections_max + OTHER_DESCRIPTORS + PROCESSES_MAX
    if not IS_LINUX:
        wanted = min(wanted, PORTABLE_DESCRIPTORS_MAX)
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        soft = wanted
    if soft == resource.RLIM_INFINITY:
        return connections_max
    available = soft - OTHER_DESCRIPTORS
    return max(min(connections_max, available), CONNECTIONS_MIN)


def connections_limited_by(wanted: int, fitting: int) -> str:
    """Names the limit for a message, given how many connections were wanted, and how many fit."""
    if fitting >= wanted:
        return "--connections-max"
    if not IS_POSIX:
        return "a limit on Windows"
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return f"the replica has inherited a limit of {soft} open files: raise `ulimit -n` where it is started"


def is_out_of_descriptors(message: str) -> bool:
    """Whether an error's message says that the process, or the system, can open no more files."""
    return any(os.strerror(number) in message for number in (errno.EMFILE, errno.ENFILE))


def spare_descriptors(connections: int) -> int:
    """Returns how many descriptors are left for watching processes, beside that many open connections.

    For Linux only, and to be called after `raise_descriptor_limit`.
    """
    assert IS_LINUX  # other systems watch processes without descriptors
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return PROCESSES_MAX
    return min(max(soft - connections - OTHER_DESCRIPTORS, 0), PROCESSES_MAX)
