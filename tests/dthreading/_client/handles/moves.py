# SPDX-License-Identifier: Apache-2.0
"""Shares a private object while other threads use it."""

import copy
import random
import sys
import time

from tests.internals import is_local
from tests.tracing import local_files

MOVING = local_files("events/private", "queues/private")


def now_and_then(frame, event, _):
    """A tracer that sometimes lets other threads run between two lines of the move."""
    if frame.f_code.co_filename not in MOVING:
        return None
    if event == "line" and random.random() < 0.03:
        time.sleep(random.choice((0, 1e-5, 1e-4)))
    return now_and_then


def moved(thing):
    """Shares the object by copying it, and returns the copy."""
    sys.settrace(now_and_then)
    copied = copy.copy(thing)
    sys.settrace(None)
    assert not is_local(thing)
    return copied


def emptied(line):
    return [line.get() for _ in range(line.qsize())]
