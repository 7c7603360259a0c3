# SPDX-License-Identifier: Apache-2.0
"""Compares private objects with the standard library's: median CPU time of interleaved runs."""

from __future__ import annotations

import gc
import queue
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import dthreading
import dthreading.queue
from benchmarks.harness.core import Options, Section

MAKING = 2000 / 78
"""The target is 2 us on a machine where threading.Lock() takes 78 ns."""

LOCKS = 10_000
FORK = f"""
import os, time
import dthreading

locks = (lambda: [dthreading.Lock() for _ in range({LOCKS})])()  # in a function, so they are private
began = time.thread_time()
if not os.fork():
    os._exit(0)
took = time.thread_time() - began
os.wait()
began = time.thread_time()
if not os.fork():
    os._exit(0)
print(took - (time.thread_time() - began))
"""


def run(options: Options) -> Section:
    """Measure each cost as a multiple of the same cost in `threading` and `queue`."""
    section = Section("Private objects")
    runs = 9 if options.quick else 31
    for what, ours, theirs, most in (
        ("creating a private Lock", made(dthreading.Lock), made(threading.Lock), MAKING),
        ("creating a Lock with a name", made(partial(dthreading.Lock, name="orders")), made(threading.Lock), MAKING),
        ("private Lock, with", entered(dthreading.Lock()), entered(threading.Lock()), 2.0),
        ("private RLock, with", entered(dthreading.RLock()), entered(threading.RLock()), 2.5),
        ("private Semaphore, with", entered(dthreading.Semaphore()), entered(threading.Semaphore()), 2.5),
        ("private Event, is_set", called(dthreading.Event().is_set), called(threading.Event().is_set), 2.5),
        ("private Queue, put and get", passed(dthreading.queue.Queue()), passed(queue.Queue()), 1.3),
        ("private SimpleQueue, put and get", passed(dthreading.queue.SimpleQueue()), passed(queue.SimpleQueue()), 8.0),
    ):
        pairs = [(ours(), theirs()) for _ in range(runs)]
        ns, floor_ns = (statistics.median(column) for column in zip(*pairs, strict=True))
        section.goal(what, ns / floor_ns, "x", measured=f"{ns:.0f} ns", floor=f"{floor_ns:.0f} ns", at_most=most)
    forks = [float(subprocess.check_output([sys.executable, "-c", FORK])) for _ in range(3 if options.quick else 9)]
    section.add(
        f"first fork with {LOCKS:,} private locks, minus a second fork", statistics.median(forks) * 1000, "ms", 60
    )
    return section


def ns_each(turns: int, began: float) -> float:
    return (time.thread_time() - began) / turns * 1e9


def entered(lock: Any, turns: int = 20_000) -> Callable[[], float]:
    """Return a function that times `with lock: pass`."""

    def once() -> float:
        began = time.thread_time()
        for _ in range(turns):
            with lock:
                pass
        return ns_each(turns, began)

    return once


def called(function: Callable[[], object], turns: int = 50_000) -> Callable[[], float]:
    """Return a function that times a call."""

    def once() -> float:
        began = time.thread_time()
        for _ in range(turns):
            function()
        return ns_each(turns, began)

    return once


def passed(line: Any, turns: int = 5_000) -> Callable[[], float]:
    """Return a function that times a put and a get."""

    def once() -> float:
        put, get = line.put, line.get
        began = time.thread_time()
        for _ in range(turns):
            put(None)
            get()
        return ns_each(turns, began)

    return once


def made(make: Callable[[], object], count: int = LOCKS) -> Callable[[], float]:
    """Return a function that times a constructor. Like `timeit`, it disables the garbage collector."""

    def once() -> float:
        gc.disable()
        began = time.thread_time()
        kept = [make() for _ in range(count)]
        took = ns_each(count, began)
        kept.clear()
        gc.enable()
        return took

    return once
