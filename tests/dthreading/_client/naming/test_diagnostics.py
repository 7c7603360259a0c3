# SPDX-License-Identifier: Apache-2.0
"""What DTHREADING_EXPLAIN reports within one process. Forks are tested in tests/system/naming."""

import copy
import pickle
import re
import sys

import pytest

import dthreading
import dthreading.asyncio
import dthreading.managers
import dthreading.queue
from dthreading._client.naming import diagnostics, names

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

CALLS = [
    *(f"{module}.{kind}" for module in ("threading", "asyncio") for kind in ("Lock(", "Condition(", "Barrier(2,")),
    *(
        "threading.RLock(",
        "threading.Event(",
        "asyncio.Semaphore(",
        "queue.Queue(",
        "queue.SimpleQueue(",
        "asyncio.Queue(",
    ),
]
"""Constructor calls that lack their last arguments."""


class MyLock(dthreading.Lock):
    pass


class Jobs(dthreading.queue.Queue):
    pass


class UrgentJobs(Jobs):
    pass


@pytest.fixture
def reports(monkeypatch, capfd, tmp_path):
    """Runs the lines as a module, and returns the line number and the text of each report."""
    monkeypatch.setattr(diagnostics, "IS_ON", True)
    monkeypatch.setattr(diagnostics, "_reported", {})
    monkeypatch.setattr(names, "_taken", set())

    def run(*lines):
        file = str(tmp_path / "shop.py")
        module = {"__name__": "shop", "__file__": file, "copy": copy, "pickle": pickle, "pytest": pytest}
        module |= {"threading": dthreading, "queue": dthreading.queue, "asyncio": dthreading.asyncio}
        module |= {"MyLock": MyLock, "UrgentJobs": UrgentJobs}
        exec(compile("\n".join(lines), file, "exec"), module)
        found = [
            re.fullmatch(r"dthreading: .*shop\.py:(\d+): (.*)", line) for line in capfd.readouterr().err.splitlines()
        ]
        return [(int(match[1]), match[2]) for match in found]

    return run


@pytest.mark.parametrize("call", CALLS)
def test_top_level_object_is_reported_with_its_cure(reports, call):
    found = reports(f"first = {call})", "class Shop:", f"    second = {call})")
    assert [line for line, _ in found] == [1, 3]
    for _, text in found:
        assert "top of a module or class" in text
        assert "private=True" in text
        assert ("items are pickled" in text) == ("Queue" in call)


@pytest.mark.parametrize("call", CALLS)
def test_named_and_private_objects_are_not_reported(reports, call):
    assert not reports(f"a = {call}name='a')", "copy.copy(a)", f"b = {call}private=True)", f"(lambda: {call}))()")


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(("move", "option"), [("pickle.dumps", ""), ("pickle.dumps", "private=True")])
def test_moved_objects_are_reported_once_for_their_line(reports, call, move, option):
    ((line, text),) = reports(f"def make(): return {call}{option})", f"{move}([make(), make()])")
    assert line == 1
    assert "pickled or copied" in text
    assert "private=True" not in text


@pytest.mark.parametrize("module", ["threading", "asyncio"])
@pytest.mark.parametrize("moved", ["lock", "ready"])
def test_lock_and_its_condition_are_both_reported(reports, module, moved):
    found = reports(
        f"lock = {module}.Lock(private=True)", f"ready = {module}.Condition(lock)", f"pickle.dumps({moved})"
    )
    assert sorted(line for line, text in found if "pickled" in text) == [1, 2]


def test_subclass_is_reported_as_its_base_class_is(reports):
    ((_, text),) = reports("jobs = UrgentJobs()")
    assert "private=True" in text
    assert not reports("MyLock(private=True).locked()")


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        ("queue.Queue(private=True, max_deliveries=2)", "an option"),
        ("asyncio.PriorityQueue(private=True, key=len)", "an option"),
        ("threading.Lock(private=True).fence", "a call"),
        ("threading.Condition(threading.Lock(name='a'), private=True)", "its lock"),
    ],
)
def test_report_gives_the_cause(reports, source, cause):
    ((_, text),) = reports(source)
    assert cause in text


@pytest.mark.parametrize(
    "source",
    [
        "with threading.Condition(MyLock(), name='x'): pass",
        "with threading.Condition(threading.Lock(), name='x'): pass",
        "copy.copy(asyncio.Condition(asyncio.Lock(), name='x'))",
        "prices = threading.Dict()",
        "manager = threading.managers.Manager(); pickle.dumps([manager.Lock(), manager.Event(), manager.Queue()])",
    ],
)
def test_object_that_is_meant_to_be_shared_is_not_reported(reports, source):
    assert not reports(source)


@pytest.mark.parametrize("module", ["queue", "asyncio"])
def test_failed_move_is_not_reported(reports, module):
    lines = (
        f"jobs = {module}.Queue(private=True)",
        "jobs.put_nowait(n for n in ())",
        "with pytest.raises(TypeError): pickle.dumps(jobs)",
    )
    assert not reports(*lines)
    assert len(reports(*lines, "jobs.get_nowait()", "pickle.dumps(jobs)")) == 1


@pytest.mark.parametrize("module", ["queue", "asyncio"])
def test_pickle_does_not_contain_the_place(reports, module):
    assert reports(f"assert b'shop.py:1' not in pickle.dumps({module}.Queue(private=True))")


def test_reports_end_at_their_limit(reports, monkeypatch):
    monkeypatch.setattr(diagnostics, "PLACES_MAX", 2)
    assert len(reports(*(f"lock{n} = threading.Lock()" for n in range(3)))) == 2


def test_closed_standard_error_does_not_fail_a_constructor(reports, monkeypatch, tmp_path):
    with (tmp_path / "errors").open("wb") as closed:
        monkeypatch.setattr(sys, "__stderr__", closed)
    assert not reports("lock = threading.Lock()")
