# SPDX-License-Identifier: Apache-2.0
"""CPython's tests of the containers of multiprocessing and its manager, of the running interpreter, against ours."""

import functools
import multiprocessing
import unittest
from unittest import mock

import pytest

import dthreading
from compat.stdlib.ledger import ledger

suite = pytest.importorskip("test._test_multiprocessing", reason="this Python ships no test package")

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded, use of fork:DeprecationWarning")


class Managed(unittest.TestCase):
    """The names that the suite's mixins provide."""

    TYPE = "manager"
    manager = dthreading.Manager()
    dict, list, Namespace, Queue, Lock = manager.dict, manager.list, manager.Namespace, manager.Queue, manager.Lock
    Value, Array = dthreading.Value, dthreading.Array
    Process = multiprocessing.Process


@pytest.fixture(autouse=True)
def _processes_need_replicas(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("--group") == "local" and request.cls is not ContainersTest:
        pytest.skip("child processes cannot reach a group inside this one")


@ledger("_test_multiprocessing._TestContainers")
class ContainersTest(suite._TestContainers, Managed):
    pass


@ledger("_test_multiprocessing._TestValue")
class ValueTest(suite._TestValue, Managed):
    pass


@ledger("_test_multiprocessing._TestArray")
class ArrayTest(suite._TestArray, Managed):
    pass


def run_with_our_proxies(worker, obj):
    """The workers check that an operator such as `+=` returns the proxy, and name its class."""
    ours = {"ListProxy": dthreading.List, "DictProxy": dthreading.Dict, "SetProxy": dthreading.Set}
    with mock.patch.multiple("multiprocessing.managers", **ours):
        worker(obj)


@ledger("_test_multiprocessing.TestSyncManagerTypes")
class ManagerTypesTest(suite.TestSyncManagerTypes):
    manager_class = dthreading.Manager

    def run_worker(self, worker, obj):
        """Also waits until the group has released the worker's lock, so that the outcome is always the same."""
        super().run_worker(functools.partial(run_with_our_proxies, worker), obj)
        if hasattr(type(obj), "acquire") and not isinstance(obj, dthreading.Semaphore):  # a permit stays taken
            with obj:
                pass
