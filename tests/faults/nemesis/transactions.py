# SPDX-License-Identifier: Apache-2.0
"""The thread of a nemesis client that commits transactions. A history cannot check those, so it checks them itself."""

import random
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dthreading.errors import GroupUnreachable, LockLost, OutcomeUnknown
from tests.faults.transactional import Bank, Pipeline

LOSSES: Final = (LockLost, OutcomeUnknown, GroupUnreachable)
PAUSE_S: Final = 0.05
"""The longest pause before a commit. The thread spends most of its time there, so that is where faults find it."""


def acknowledged_jobs(folder: Path) -> list[str]:
    """Return the jobs that any client has submitted, including clients that were killed since."""
    return [path.name for path in folder.glob("jobs/*")]


def run(label: str, folder: Path, rng: random.Random, ending: threading.Event) -> None:
    """Work for the bank and the pipeline until `ending` is set, and then check both."""

    def pause() -> None:
        time.sleep(rng.random() * PAUSE_S)

    bank, pipeline = Bank(rng, pause), Pipeline(rng, pause)
    (folder / "jobs").mkdir(exist_ok=True)
    submitted = 0
    while not ending.is_set():
        with suppress(*LOSSES):
            job = f"{label} {submitted}"
            pipeline.submit(job)
            (folder / "jobs" / job).touch()
            submitted += 1
            pipeline.pass_on()
            bank.transfer()
            pipeline.collect()
            bank.audit()
    while True:
        with suppress(*LOSSES):
            pipeline.finish(acknowledged_jobs(folder))
            if bank.audit():
                return
