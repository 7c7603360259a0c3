# SPDX-License-Identifier: Apache-2.0
"""CPython's test.test_concurrent_futures against our executor.

Those tests assume that a call which sleeps is slower than everything else. Here such a call lasts until its test has
ended, so that they pass on a busy machine too.
"""

import functools
import multiprocessing
import sys
import tempfile
import unittest
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from compat.stdlib.ledger import ledger, unused
from dthreading.futures import Executor, WorkerDied
from tests.dthreading.futures.functions import sleep_until_exists

pytest.importorskip("test.test_concurrent_futures", reason="this Python ships no test package")

from test.test_concurrent_futures import (
    executor,
    test_as_completed,
    test_deadlock,
    test_init,
    test_process_pool,
    test_shutdown,
    test_wait,
    util,
)

AWAITS_ITS_SLEEP = {"test_duplicate_futures"}

NOT_RUN = {
    "test_broken_process_pool_traceback": "It reads the private `_processes`.",
    "test_failed_worker_replacement_breaks_pool": "It reads the private `_executor_manager_thread`.",
    "test_force_shutdown_during_max_tasks_worker_exit": "It reads the private `_executor_manager_thread`.",
    "test_force_shutdown_workers": "It reads the private `_processes`.",
    "test_force_shutdown_workers_not_started_yet": "It expects processes to start on demand.",
    "test_force_shutdown_workers_stops_pool": "It reads the private `_processes`.",
    "test_gc_during_max_tasks_worker_exit_gh152967": "It reads the private `_executor_manager_thread`.",
    "test_shutdown_no_wait_max_tasks_gh119592": "It reads the private `_executor_manager_thread`.",
}
"""Tests that cannot be in the ledger, since their failure leaves a call waiting for ever, or is that of a subtest."""

multiprocessing.set_forkserver_preload(["dthreading.futures", "pytest", util.__name__])


class OurExecutor(util.ExecutorMixin):
    executor_type = Executor
    ctx = "forkserver"
    worker_count = 1  # so calls end in the order in which they were submitted

    def setUp(self):
        if self._testMethodName in NOT_RUN:
            self.skipTest(NOT_RUN[self._testMethodName])
        super().setUp()
        self.end = Path(self.enterContext(tempfile.TemporaryDirectory()), "end")
        if self._testMethodName in AWAITS_ITS_SLEEP:
            self.end.touch()
        time = SimpleNamespace(sleep=functools.partial(sleep_until_exists, self.end))
        for module in (executor, test_as_completed):
            self.enterContext(mock.patch.object(module, "time", time))

    def tearDown(self):
        self.end.touch()
        super().tearDown()

    def create_event(self):
        return self.manager.Event()


class CommonTests(OurExecutor, executor.ExecutorTest):
    def test_map_timeout(self):
        self.executor.submit(int).result()  # its start must not count
        super().test_map_timeout()

    def test_free_reference(self):
        """The thread that has set a result still refers to it for a moment, but not after the next call."""
        with mock.patch.object(executor.support, "gc_collect", side_effect=lambda: self.executor.submit(int).result()):
            super().test_free_reference()


@ledger("test_concurrent_futures.ProcessPoolExecutorTest")
class ProcessPoolExecutorTest(CommonTests, test_process_pool.ProcessPoolExecutorTest, unittest.TestCase):
    def test_force_shutdown_workers_dead_workers(self):
        with mock.patch.object(test_process_pool, "BrokenProcessPool", WorkerDied):
            super().test_force_shutdown_workers_dead_workers()


class WaitTest(OurExecutor, test_wait.WaitTests, unittest.TestCase):
    pass


class AsCompletedTest(OurExecutor, test_as_completed.AsCompletedTests, unittest.TestCase):
    pass


@ledger("test_concurrent_futures.ProcessPoolShutdownTest")
class ShutdownTest(OurExecutor, test_shutdown.ProcessPoolShutdownTest, unittest.TestCase):
    worker_count = 2

    def setUp(self):
        super().setUp()
        run = test_shutdown.assert_python_ok

        def run_with_ours(option, program):
            # The program runs with -I, and imports the suite. test_hang_gh83386 forgets to import multiprocessing.
            ours = f"import multiprocessing, sys; sys.path[:] = {sys.path!r}; from dthreading.futures"
            return run(option, program.replace("from concurrent.futures", ours))

        futures = SimpleNamespace(ProcessPoolExecutor=functools.partial(Executor))
        self.enterContext(mock.patch.multiple(test_shutdown, assert_python_ok=run_with_ours, futures=futures))

    def test_cancel_futures(self):
        """It expects a call to have been sent by the time of the shutdown."""
        submit, first = self.executor.submit, iter([True])

        def submit_and_await_first(*arguments):
            future = submit(*arguments)
            if next(first, False):
                future.result()
            return future

        with mock.patch.object(self.executor, "submit", submit_and_await_first):
            super().test_cancel_futures()


@ledger("test_concurrent_futures.ExecutorDeadlockTest")
class DeadlockTest(OurExecutor, test_deadlock.ExecutorDeadlockTest, unittest.TestCase):
    """A crash fails one future with WorkerDied, where the standard pool fails all with BrokenProcessPool."""

    def setUp(self):
        super().setUp()
        self.enterContext(mock.patch.object(test_deadlock, "BrokenProcessPool", WorkerDied))


class InitializerTest(test_init.InitializerMixin, OurExecutor, unittest.TestCase):
    pass


@ledger("test_concurrent_futures.FailingInitializerMixin")
class FailingInitializerTest(test_init.FailingInitializerMixin, OurExecutor, unittest.TestCase):
    pass


class NamedExecutorTest(CommonTests, unittest.TestCase):
    """The common tests once more, through the group."""

    @property
    def executor_kwargs(self):
        return {"name": self._testMethodName}


def test_no_ledger_entry_is_left_over() -> None:
    assert not {key for key in unused() if key.startswith("test_concurrent_futures.")}
