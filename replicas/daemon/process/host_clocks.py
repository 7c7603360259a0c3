# SPDX-License-Identifier: Apache-2.0
"""Reads and names the host's clocks, by which a replica measures delays even across its own restart."""

from __future__ import annotations

import functools
import hashlib
import os
import socket
import time
from pathlib import Path

from dthreading._system.os_calls import boottime
from replicas.replica.timekeeper import HostClocks

__all__ = ["read_host_clocks"]


def read_host_clocks() -> HostClocks:
    """The steady clock, which also runs while the host sleeps, and the wall clock."""
    boot, host = _names()
    return HostClocks(boot, int(boottime() * 1_000_000), host, time.time_ns() // 1000)


@functools.cache
def _names() -> tuple[int, int]:
    """Where a boot cannot be identified, the steady clock's name lasts as long as this process."""
    boot = _contents("/proc/sys/kernel/random/boot_id") or os.urandom(16)
    host = _contents("/etc/machine-id") + os.fsencode(socket.gethostname())
    return _digest(boot + _contents("/proc/self/timens_offsets")), _digest(host)


def _contents(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError:
        return b""


def _digest(name: bytes) -> int:
    return int.from_bytes(hashlib.sha256(name).digest()[:7])
