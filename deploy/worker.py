# SPDX-License-Identifier: Apache-2.0
"""The example worker of compose.yaml. After SIGTERM it finishes its job, and takes no other."""

# ruff: noqa: INP001 - a script

import logging
import signal
from contextlib import suppress

from dthreading import GroupUnreachable
from dthreading.queue import Empty, Queue

log = logging.getLogger("worker")
signals: list[int] = []


def work(job: object) -> None:
    """Does one job."""
    log.info("finished %s", job)


def main() -> None:
    """Takes jobs until it is stopped. Any error but an outage ends the process, which Compose starts again."""
    logging.basicConfig(level=logging.INFO)
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    jobs: Queue[object] = Queue(name="jobs")
    while not signals:
        with suppress(Empty, GroupUnreachable), jobs.task(timeout=1) as job:
            work(job)


if __name__ == "__main__":
    main()
