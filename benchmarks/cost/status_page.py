# SPDX-License-Identifier: Apache-2.0
"""CPU cost of the status page on the leader, with ten browsers, 10,000 held locks and forty waiting threads."""

from __future__ import annotations

import contextlib
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.harness import procfs
from benchmarks.harness.core import Options, Section, group, pid_of
from tests.replicas.daemon.page.scenarios import address, forty_wait, get, holding
from tests.system.programs import Programs

PERCENT_MAX = 1.0
BROWSERS = 10
LOCKS = 10_000


def run(options: Options) -> Section:
    span_s = options.pick(20, 8)
    section = Section("CPU cost of the status page")
    section.notes.append(
        f"A group of three in memory with {LOCKS} held locks and forty waiting threads; the leader serves the page to"
        f" {BROWSERS} readers for {span_s} s. Its CPU use without readers is subtracted."
    )
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(group(memory=True))
        environment = cluster.client_environment()
        programs = stack.enter_context(Programs(environment, Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        stack.enter_context(holding(cluster, *(f"order-{number}" for number in range(LOCKS))))
        forty_wait(cluster, programs)
        url, pid = address(environment), pid_of(cluster.leader())

        def read(part: str, until_s: float) -> None:
            with get(url, f"/overview?name={part}") as answer:
                while time.monotonic() < until_s:
                    assert answer.readline()

        def percent(*parts: str) -> float:
            with ThreadPoolExecutor(BROWSERS) as pool:
                readers = [pool.submit(read, part, time.monotonic() + 3 + span_s) for part in parts]
                time.sleep(3)
                before_s = procfs.cpu_s(pid)
                time.sleep(span_s)
                spent_s = procfs.cpu_s(pid) - before_s
                for reader in readers:
                    reader.result()
            return spent_s / span_s * 100

        idle = percent()
        section.add("CPU for ten browsers", percent(*[""] * BROWSERS) - idle, "% of a core", PERCENT_MAX)
        searching = percent(*(f"-{number}1" for number in range(BROWSERS))) - idle
        section.add("CPU for ten browsers that each search for a different name", searching, "% of a core", PERCENT_MAX)
    return section
