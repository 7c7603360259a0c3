# SPDX-License-Identifier: Apache-2.0
"""Reads the host's clocks, by which a replica measures delays even across its own restart.

Each reading comes with an id of its clock. Steady times are comparable only within one boot, and wall times only on one
host.
"""

import functools
import hashlib
import os
import socket
import time
from pathlib import Path
from typing import Final

from dthreading._system.os_calls import boottime
from replicas.replica.timekeeper import HostClocks

__all__ = ["read_host_clocks"]

ID_BYTES: Final = 7
"""The size of a clock's id, which has to fit a signed 64-bit integer."""


def read_host_clocks() -> HostClocks:
    """The steady clock, which also runs while the host sleeps, and the wall clock."""
    boot, host = _clock_ids()
    return HostClocks(boot=boot, steady_us=int(boottime() * 1_000_000), host=host, wall_us=time.time_ns() // 1000)


@functools.cache
def _clock_ids() -> tuple[int, int]:
    """Numbers that identify this boot and this host. A boot that cannot be identified gets a random one."""
    boot = _contents("/proc/sys/kernel/random/boot_id") or os.urandom(16)
    host = _contents("/etc/machine-id") + os.fsencode(socket.gethostname())
    offsets = _contents("/proc/self/timens_offsets")  # a container's time namespace shifts the steady clock
    return _digest(boot + offsets), _digest(host)


def _contents(path: str) -> bytes:
    """Returns the file's contents, or b"" if this system lacks it or hides it."""
    try:
        return Path(path).read_bytes()
    except OSError:
        return b""


def _digest(name: bytes) -> int:
    return int.from_bytes(hashlib.sha256(name).digest()[:ID_BYTES])
