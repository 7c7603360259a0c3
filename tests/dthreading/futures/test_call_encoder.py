# SPDX-License-Identifier: Apache-2.0
"""Calls that share a large callable, in batches as a worker receives them."""

import multiprocessing
import pickle
import sys
import threading
from functools import partial
from types import ModuleType

import pytest

from dthreading.futures import _calls
from dthreading.futures._calls import CallFuture, SubmittedCall, UnfinishedCalls
from dthreading.futures._messages import RETURNED, BatchReport
from dthreading.wire import values
from dthreading.wire.values import decode_item, encode_item
from tests.dthreading.futures.functions import Table


def submit(calls, function, argument):
    future = CallFuture()
    calls.add(SubmittedCall(future, (function, (argument,), {}), "function"))
    return future


def run_all(calls):
    """Run the calls in this process, and return the bytes that each batch has taken on its way."""
    sizes = []
    for number, bodies in calls.take_batches():
        sent = pickle.dumps(bodies)
        sizes.append(len(sent))
        results = [function(*args) for function, args, _ in map(decode_item, pickle.loads(sent))]
        calls.receive(BatchReport(number, [(i, RETURNED, encode_item(result)) for i, result in enumerate(results)], 0))
    return sizes


@pytest.fixture
def calls():
    """Unfinished calls whose batch size has grown to 64."""
    calls = UnfinishedCalls()
    for number in range(21):
        submit(calls, abs, number)
    run_all(calls)
    Table.pickled = 0
    return calls


@pytest.mark.parametrize("callable_of", [lambda table: table, lambda table: table.__call__, partial])
def test_large_callable_is_sent_once_and_each_call_has_fresh_copy(calls, callable_of):
    table = Table()
    function = callable_of(table)
    futures = [submit(calls, function, row) for row in table.rows * 10]
    (size,) = run_all(calls)
    assert size < 2 * len(table.padding)
    assert Table.pickled == 1
    assert [future.result(0) for future in futures] == [(False, 1), (True, 1)] * 10


def test_methods_of_builtin_object_share_it(calls):
    rows = [Table(), "last"]
    futures = [submit(calls, method, -1) for method in (rows.pop, rows.__getitem__, rows.pop)]
    assert (len(run_all(calls)), Table.pickled) == (1, 1)
    assert [future.result(0) for future in futures] == ["last"] * 3


def test_small_callable_is_pickled_once_for_each_call(calls):
    table = Table(0)
    for row in range(5):
        submit(calls, table, row)
    assert (len(run_all(calls)), Table.pickled) == (1, 5)


def test_later_batch_has_changes_of_callable(calls):
    table = Table()
    for table.calls in (10, 20):
        future = submit(calls, table, None)
        run_all(calls)
        assert future.result(0) == (False, table.calls + 1)


def test_argument_that_cannot_be_sent_fails_alone(calls, monkeypatch):
    monkeypatch.setattr(values, "LARGE_ITEM_BYTES_MAX", 400_000)
    table = Table()
    one, other = multiprocessing.Pipe()
    with one, other:
        futures = [submit(calls, table, row) for row in (0, threading.Lock(), one, bytes(200_000), 0)]
        run_all(calls)
    errors = [type(future.exception(0)).__name__ for future in futures]
    assert errors == ["NoneType", "TypeError", "TypeError", "LimitExceeded", "NoneType"]


def test_large_callable_does_not_travel_with_other_calls(calls):
    table = Table()
    for function in (abs, table, table, Table(400_000), abs):
        submit(calls, function, 0)
    assert [size // 100_000 for size in run_all(calls)] == [0, 3, 4, 0]


def test_batch_is_limited_by_size_of_its_copies(calls, monkeypatch):
    monkeypatch.setattr(_calls, "UNPACKED_BYTES_MAX", 1_000_000)
    table = Table()
    for row in range(9):
        submit(calls, table, row)
    assert len(run_all(calls)) == 3


def test_call_names_script_that_only_its_shared_callable_needs(calls, monkeypatch, tmp_path):
    script = ModuleType("__main__")  # that of a pytest-xdist worker has no file, and so cannot be imported
    script.__file__ = str(tmp_path / "report.py")
    script.InScript = type("InScript", (Table,), {"__module__": "__main__"})
    monkeypatch.setitem(sys.modules, "__main__", script)
    submit(calls, script.InScript(), 0)
    ((_, bodies),) = calls.take_batches()
    (body,) = pickle.loads(pickle.dumps(bodies))
    assert values.script_needed_by(body) == "report"
    assert values.script_needed_by(encode_item((abs, "not__main__"))) is None


def test_callable_that_keeps_changing_is_shared_again_after_full_batch(calls, monkeypatch):
    monkeypatch.setattr(_calls, "UNPACKED_BYTES_MAX", 3_100_000)
    table = Table()

    def count_result(_):
        table.calls += 1

    for row in range(22):
        submit(calls, table, row).add_done_callback(count_result)
    assert len(run_all(calls)) <= 4
