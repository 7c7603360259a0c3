# SPDX-License-Identifier: Apache-2.0
"""`play.py SOLUTION standard|private|named`: runs a solution with one forked process for each actor.

It prints the number of actors, and starts one for each line of input, whose process id it prints. The trace goes to a
file that is named after the second argument.
"""

import itertools
import multiprocessing
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from solutions import SOLUTIONS

import dthreading
import dthreading.queue

FORK = multiprocessing.get_context("fork")
KINDS = ("Lock", "Semaphore", "BoundedSemaphore", "Condition", "Event", "Barrier")


def factories(objects: str) -> dict:
    if objects == "standard":
        return {kind: getattr(FORK, kind) for kind in KINDS} | {"Queue": FORK.JoinableQueue, "Unowned": FORK.Semaphore}
    numbers = itertools.count()

    def make(cls, *arguments):
        return cls(*arguments, private=True) if objects == "private" else cls(*arguments, name=str(next(numbers)))

    classes = {kind: getattr(dthreading, kind) for kind in KINDS}
    classes |= {"Queue": dthreading.queue.Queue, "Unowned": partial(dthreading.Semaphore, owned=False)}
    return {kind: partial(make, cls) for kind, cls in classes.items()}


def main(name: str, objects: str) -> None:
    def log(value: object) -> None:
        with Path(objects).open("a") as trace:
            trace.write(f"{value}\n")

    new = SimpleNamespace(integers=partial(FORK.RawArray, "i"), **factories(objects))
    actors = SOLUTIONS[name].actors(new, log)
    processes = [FORK.Process(target=actor) for actor in actors]
    print(len(processes), flush=True)
    for process in processes:
        input()
        process.start()
        print(process.pid, flush=True)
    for process in processes:
        process.join()
    sys.exit(any(process.exitcode for process in processes))


if __name__ == "__main__":
    main(*sys.argv[1:])
