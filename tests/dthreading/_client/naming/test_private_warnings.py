# SPDX-License-Identifier: Apache-2.0
"""Private locks that look shared. Another process is played by another open file; real ones are in tests/system."""

import fcntl
import sys
import types

import pytest

from dthreading._client.naming import private_warnings
from tests.dthreading._client.log_messages import logged_by

pytestmark = pytest.mark.skipif(not hasattr(fcntl, "F_OFD_SETLK"), reason="needs the file locks of Linux")


@pytest.fixture
def run_process(tmp_path, monkeypatch):
    """Runs a module as one more process would. Returns whether each lock that it made looked shared."""
    opened = []

    def run(source):
        results = []

        class Lock:
            def __init__(self):
                lookalike = private_warnings.find(sys._getframe(1))
                if lookalike is not None:
                    private_warnings.warn_if_duplicated(lookalike, sys._getframe(1), "Lock")
                results.append(lookalike is not None)

        opened.append({})
        monkeypatch.setattr(private_warnings, "_sources", opened[-1])
        monkeypatch.setattr(private_warnings, "_reported", set())
        file, module = tmp_path / "shop.py", types.ModuleType("shop")
        file.write_text(source)
        vars(module).update(__file__=str(file), Lock=Lock)
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(compile(source, file, "exec"), vars(module))
        return results

    yield run
    for sources in opened:
        for descriptor in sources.values():
            descriptor.close()


TABLE_ADVICE = "Lock(name=f'shop.locks[{key}]') in place of locks[key]"


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ("import collections\nlocks = collections.defaultdict(Lock)\nlocks['a']", TABLE_ADVICE),
        ("locks = {}\nlocks.setdefault('a', Lock())", TABLE_ADVICE),
        ("locks = {}\ndef add(key):\n    locks[key] = Lock()\nadd('a')", TABLE_ADVICE),
        ("class Store:\n    def __init__(self):\n        self.guard = Lock()\nstore = Store()", "'shop.store.guard'"),
        ("def make():\n    return Lock()\nguard = make()", "Lock(name='shop.guard')"),
    ],
)
def test_only_second_process_warns_and_suggests_a_name(run_process, caplog, source, advice):
    assert run_process(source) == [True]
    assert not logged_by(private_warnings, caplog)
    run_process(source)
    (warning,) = logged_by(private_warnings, caplog)
    assert advice in warning
    run_process(source)
    assert logged_by(private_warnings, caplog) == [warning]


def test_lock_of_an_instance_gets_a_name_with_a_gap_too(run_process, caplog):
    for _ in range(2):
        run_process("class Store:\n    def __init__(self):\n        self.guard = Lock()\nstore = Store()")
    (warning,) = logged_by(private_warnings, caplog)
    assert "if this line makes only one, and otherwise Lock(name=f'shop.store.guard[{key}]')" in warning


@pytest.mark.parametrize("body", ["lock = Lock()", "locks = {}; locks['a'] = Lock()", "locks = [Lock()]"])
def test_lock_that_no_global_reaches_does_not_look_shared(run_process, body):
    assert run_process(f"def work():\n    {body}\nwork()") == [False]


def test_processes_in_different_namespaces_do_not_warn(run_process, caplog, monkeypatch):
    for namespace in ("staging", "production"):
        monkeypatch.setenv("DTHREADING_NAMESPACE", namespace)
        assert run_process("locks = {}; locks['a'] = Lock()") == [True]
    assert not logged_by(private_warnings, caplog)


def test_threads_that_open_the_source_at_once_do_not_warn_of_each_other(run_process, caplog, monkeypatch):
    move = private_warnings.move_to_high_number

    def move_after_another_thread(number):
        monkeypatch.setattr(private_warnings, "move_to_high_number", move)
        private_warnings.announce(vars(sys.modules["shop"]), "locks")
        return move(number)

    monkeypatch.setattr(private_warnings, "move_to_high_number", move_after_another_thread)
    assert run_process("locks = {}; locks['a'] = Lock()") == [True]
    assert not logged_by(private_warnings, caplog)
