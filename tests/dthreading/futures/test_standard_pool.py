# SPDX-License-Identifier: Apache-2.0
"""Generated programs give the same results on the executor as on `ProcessPoolExecutor`, and in the same order.

Whether a call can still be cancelled depends on timing. So a program cancels only while all workers are held, and only
calls that are behind more calls than either executor sends ahead.
"""

import multiprocessing
import random
from concurrent.futures import CancelledError, ProcessPoolExecutor, wait
from functools import partial

import pytest

from dthreading.futures import Executor, _calls, _runner
from tests.dthreading.futures import functions
from tests.scale import SCALE
from tests.system.programs import until

BATCH_CALLS = 8
OUTCOMES = [None, -1, 2**70, 1.5, "text", b"bytes", (1, [2]), {"key": {3}}, range(3)]
ERRORS = [KeyError("key"), OSError(2, "absent"), SystemExit(3), ZeroDivisionError()]


def outcome_of(function, *arguments):
    try:
        return "returned", repr(function(*arguments))
    except CancelledError:
        return ("cancelled",)
    except BaseException as error:
        return "raised", type(error), error.args


class GeneratedProgram:
    """Takes the steps that the seed chooses, and records in `seen` all that it observes."""

    def __init__(self, cls, workers, seed, folder):
        folder.mkdir()
        self.pool = cls(workers, multiprocessing.get_context("spawn"))
        self.workers, self.random, self.folder = workers, random.Random(seed), folder
        self.log = partial(functions.logged, folder / "log")
        self.futures, self.seen, self.gates = [], [], []

    def run(self):
        """Return the observations, and the labels of the calls in the order in which they ran."""
        steps = [self.submit, self.map, self.map_large_callable, self.submit_unpicklable, self.cancel] * 4
        self.random.shuffle(steps)
        with self.pool:
            try:
                for step in steps:
                    step()
                self.shut_down()
            finally:
                self.release_workers()
        self.seen += [outcome_of(future.result) for future in self.futures]
        return self.seen, (self.folder / "log").read_text().split()

    def submit(self):
        new = [
            self.pool.submit(self.log, self.random.random(), outcome=self.random.choice(OUTCOMES + ERRORS))
            for _ in range(self.random.randint(1, 30))
        ]
        self.futures += new
        return new

    def submit_unpicklable(self):
        call = self.random.choice([(functions.make_lock,), (id, functions.make_lock())])
        self.seen.append(outcome_of(self.pool.submit(*call).result))

    def map(self):
        # Only the last call may raise, since that cancels the later ones.
        outcomes = [*self.random.choices(OUTCOMES, k=self.random.randrange(40)), self.random.choice(OUTCOMES + ERRORS)]
        results = self.pool.map(self.log, iter(self.random.random, None), outcomes)
        self.seen += [outcome_of(next, results) for _ in range(len(outcomes) + 1)]

    def map_large_callable(self):
        table = functions.Table(10_000)
        self.seen += self.pool.map(table, self.random.choices(table.rows, k=self.random.randrange(30)))

    def cancel(self):
        self.hold_workers()
        for future in self.submit():
            if self.random.random() < 0.5:
                self.seen.append(future.cancel())
        self.release_workers()

    def shut_down(self):
        if self.random.random() < 0.5:
            self.hold_workers()
            pending = self.submit()
            self.pool.shutdown(wait=False, cancel_futures=True)
            until(lambda: all(future.done() for future in pending))
        else:
            self.submit()
            self.pool.shutdown(wait=self.random.random() < 0.5)
        self.seen.append(outcome_of(self.pool.submit, int))

    def hold_workers(self):
        wait(self.futures)
        for _ in range(self.workers):
            gate = self.folder / str(self.random.random())
            self.gates.append(gate)
            self.futures.append(self.pool.submit(functions.hold_folder, gate))
            until(gate.exists)
        for _ in range(2 * self.workers * BATCH_CALLS):
            self.pool.submit(int)

    def release_workers(self):
        while self.gates:
            (self.gates.pop() / "end").touch()


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(3 * SCALE))
@pytest.mark.parametrize(("workers", "name"), [(1, None), (3, None), (2, "pool")])
def test_generated_program_has_results_of_standard_pool(group, monkeypatch, tmp_path, workers, name, seed):
    monkeypatch.setattr(_calls, "BATCH_CALLS_MAX", BATCH_CALLS)
    if seed % 2:
        monkeypatch.setattr(_runner, "HAND_BACK_S", 0)  # as if each call were slow
    program = f"{workers} {seed}"
    expected, expected_order = GeneratedProgram(ProcessPoolExecutor, workers, program, tmp_path / "standard").run()
    seen, order = GeneratedProgram(partial(Executor, name=name), workers, program, tmp_path / "ours").run()
    assert seen == expected
    assert sorted(order) == sorted(expected_order)
    if workers == 1:
        assert order == expected_order
