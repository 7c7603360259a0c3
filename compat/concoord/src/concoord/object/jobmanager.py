# SPDX-License-Identifier: Apache-2.0
"""Jobs in the order in which they were scheduled. A job is any plain value; `update` takes a dict."""

from typing import Any


class JobManager:
    def __init__(self) -> None:
        self.jobs: list[Any] = []

    def schedule(self, job: Any) -> None:
        self.jobs.append(job)

    def deschedule(self, job: Any) -> None:
        self.jobs.remove(job)

    def update(self, job: dict[Any, Any], key: Any, value: Any) -> None:
        self.jobs[self.jobs.index(job)][key] = value

    def list_jobs(self) -> list[Any]:
        return self.jobs

    def __str__(self) -> str:
        return " ".join(map(str, self.jobs))
