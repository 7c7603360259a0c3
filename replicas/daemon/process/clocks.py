# SPDX-License-Identifier: Apache-2.0
"""Reads the host's clocks for the core, and measures durations for the metrics.

With `read_host_clocks`, a replica measures delays even across its own restart. Each reading comes with an id of its
clock, since steady times are comparable only within one boot, and wall times only on one host.

`Stopwatch` times a sample of the commands, and `Durations` is the histogram. Both are cheap enough that a busy leader
does not notice them.
"""

import asyncio
import functools
import hashlib
import os
import socket
import time
from bisect import bisect_left
from pathlib import Path
from typing import Final

from dthreading._system.os_calls import boottime
from replicas.replica.core import Replica
from replicas.replica.proposer import HostClocks

# --- the host's clocks

ID_BYTES: Final = 7
"""The size of a clock's id, which has to fit a signed 64-bit integer."""


def read_host_clocks() -> HostClocks:
    """Reads the steady clock, which also runs while the host sleeps, and the wall clock."""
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


# --- durations for the metrics

BOUNDS_S: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
)  # fmt: skip
"""The upper bounds of the histogram's buckets. They range from a fast disk sync to one that hangs."""

PAUSE_S: Final = 0.1
"""The pause between two samples. Ten samples a second give thousands in a typical monitoring window."""


class Durations:
    """A histogram of durations."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        """The number of durations in each bucket of `BOUNDS_S`. An extra bucket has those above all bounds."""
        self.sum_s = 0.0

    def add(self, took_s: float) -> None:
        """Counts one duration."""
        self.counts[bisect_left(BOUNDS_S, took_s)] += 1
        self.sum_s += took_s


class Stopwatch:
    """Samples the latency of commands, one at a time, from their arrival until this replica applies them.

    If the group stalls, the timed command is among the oldest that wait.

    To save calls on its hot path, the daemon reads two attributes itself: it calls `on_command` only while `is_armed`
    is true, and `on_applied` only while `body` is set.

    Args:
        loop: provides the clock and the timer.
        runs: whether metrics are enabled. If not, no command is ever timed.

    """

    __slots__ = ("_loop", "_since_s", "body", "is_armed", "took")

    def __init__(self, loop: asyncio.AbstractEventLoop, *, runs: bool) -> None:
        self._loop = loop
        self._since_s = 0.0
        self.took = Durations()
        """The latencies of all commands that were timed."""
        self.is_armed = runs
        """Whether the next command is to be timed."""
        self.body: bytes | None = None
        """The encoded command that is being timed; None between two samples."""

    def on_command(self, core: Replica, body: bytes) -> None:
        """Starts timing a command that has just come, unless it was refused or answered at once."""
        if body in core.clients.pending:
            self.is_armed = False
            self.body = body
            self._since_s = self._loop.time()

    def on_applied(self, core: Replica) -> None:
        """Called after entries were applied; stops timing if the command was among them."""
        if self.body is not None and self.body not in core.clients.pending:
            self.took.add(self.elapsed_s)
            self.body = None
            self._loop.call_later(PAUSE_S, self._rearm)

    @property
    def elapsed_s(self) -> float:
        """The time for which the timed command has waited; 0 if there is none."""
        if self.body is None:
            return 0.0
        return self._loop.time() - self._since_s

    def _rearm(self) -> None:
        self.is_armed = True
