# SPDX-License-Identifier: Apache-2.0
"""The example worker of compose.yaml. After SIGTERM it finishes its job, and takes no other."""

# ruff: noqa: INP001 - a script

import logging

from dthreading.jobs import serve
from dthreading.queue import Queue

log = logging.getLogger("worker")


def work(job: object) -> None:
    """Does one job."""
    log.info("finished %s", job)


def main() -> None:
    """Takes jobs until it is stopped. It outlasts failed jobs and outages."""
    logging.basicConfig(level=logging.INFO)
    jobs: Queue[object] = Queue(name="jobs")
    serve(jobs, work)


if __name__ == "__main__":
    main()
