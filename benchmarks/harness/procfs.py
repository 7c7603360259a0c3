# SPDX-License-Identifier: Apache-2.0
"""Process statistics from /proc: CPU time, memory and context switches. Linux only."""

import contextlib
import os
import re
from pathlib import Path
from typing import Final

PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


def cpu_s(pid: int) -> float:
    """Return the CPU time of all live threads, from the scheduler's nanosecond counters, or else from ticks."""
    if not Path(f"/proc/{pid}/schedstat").exists():
        return stat_cpu_s(pid)
    spent_ns = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a thread may exit meanwhile
            spent_ns += int((task / "schedstat").read_text().split()[0])
    return spent_ns / 1e9


def stat_cpu_s(pid: int) -> float:
    """Return user plus system time from /proc/PID/stat, which counts in ticks of 10 ms."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


def rss_bytes(pid: int) -> int:
    """Return the resident memory."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE_BYTES


def peak_rss_bytes(pid: int) -> int:
    """Return the highest resident memory so far."""
    return int(re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[0]) * 1024


def wake_ups(pid: int) -> int:
    """Return the voluntary context switches of all threads, which is how often they were woken."""
    tasks = [task / "status" for task in Path(f"/proc/{pid}/task").iterdir()]
    return sum(
        int(re.findall(r"^voluntary_ctxt_switches:\s*(\d+)", task.read_text(), re.MULTILINE)[0]) for task in tasks
    )
