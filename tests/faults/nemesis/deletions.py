# SPDX-License-Identifier: Apache-2.0
"""The thread of a nemesis client that deletes a queue and makes it again. A second deletion would lose an item."""

import random
import threading
import time
from contextlib import suppress
from itertools import count
from typing import Final

import dthreading
from dthreading import queue
from tests.faults.nemesis.transactions import LOSSES

PAUSE_S: Final = 0.3
"""The longest time for which an item stays in the queue, where a late copy of a deletion would find it."""


def run(label: str, rng: random.Random, ending: threading.Event) -> None:
    """Fill, check and delete a queue until `ending` is set."""
    for attempt in count():
        if ending.is_set():
            return
        with suppress(*LOSSES):  # the queue's contents are uncertain then, so the next attempt takes another name
            name = f"deleted {label} {attempt}"
            while not ending.is_set():
                jobs: queue.Queue[str] = queue.Queue(name=name)
                jobs.put("job")
                time.sleep(rng.random() * PAUSE_S)
                assert jobs.qsize() == 1, f"the queue {name!r} does not have its one item"
                assert dthreading.delete(name), f"the queue {name!r} was not there to be deleted"
