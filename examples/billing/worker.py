# SPDX-License-Identifier: Apache-2.0
"""The worker of the billing service. Start as many as you like, on any machines that reach the database.

pip install cronsim
python examples/billing/worker.py
"""

import logging

import business

from dthreading.jobs import Schedule, serve
from dthreading.queue import Fail, Queue, current_job

type Item = tuple[str, int, str] | str

jobs: Queue[Item] = Queue(name="charges", max_deliveries=4, retry_delay=1, keep_results=86400)
closing = Schedule("close books", "close books", cron="0 2 * * *", timezone="Europe/Berlin")


def work(item: Item) -> object:
    job = current_job()
    logging.getLogger("billing").info("attempt %d of %s", job.attempt, job.id)
    if item == "close books":
        return business.close_books(job.id)
    try:
        return business.charge(job.id, *item, attempt=job.attempt, fence=job.fence)
    except business.Declined as error:
        raise Fail(error) from error


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    serve(jobs, work, workers=2, time_limit=20, schedules=[closing])
