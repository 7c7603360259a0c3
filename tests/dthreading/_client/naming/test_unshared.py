# SPDX-License-Identifier: Apache-2.0
"""The warning for a variable at the top of a file whose object is private after all."""

import runpy
import warnings

import pytest

from dthreading import AmbiguousName, PrivateNameWarning
from dthreading._client.naming import automatic_names, names, private_sites, warning
from dthreading._client.process import printed_warnings

pytestmark = [pytest.mark.usefixtures("_no_names_taken"), pytest.mark.filterwarnings("error")]

IMPORTS = "from dthreading import Dict, Lock, asyncio, objects; from dthreading.queue import Queue, SimpleQueue"


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs a source as the file shop.py, in which it begins at line 2."""
    monkeypatch.setattr(printed_warnings, "_printed", {})

    def run(source, times=1, folder="."):
        script = tmp_path / folder / "shop.py"
        script.parent.mkdir(exist_ok=True)
        script.write_text(f"{IMPORTS}\n{source}")
        for _ in range(times):
            runpy.run_path(str(script), run_name="shop")

    return run


@pytest.mark.parametrize(
    ("source", "times", "count"),
    [
        ("jobs = Queue()", 1, 0),
        ("jobs = Queue()", 3, 1),
        ("lock, prices, gate = Lock(), Dict(), asyncio.Event()", 3, 3),
        ("class Shop: lock = Lock()", 2, 1),
        ("jobs = Queue(private=True)", 3, 0),
        ("jobs = Queue(name='jobs')", 3, 0),
        ("jobs = Queue[int]()", 3, 1),
        ("jobs = Queue[int](); results = SimpleQueue[int]()", 1, 2),
        ("jobs = Queue[int](private=True)", 1, 0),
        ("jobs = Queue[int](name='jobs')", 1, 0),
        ("jobs = (lambda: Queue[int]())()", 1, 0),
        ("for _ in 'ab': jobs = Queue[int]()", 1, 0),
        ("class Shop: jobs = Queue[int]()", 1, 1),
        ("for _ in 'ab':\n  class Shop: jobs = Queue[int]()", 1, 0),
        ("def make():\n  class Shop: jobs = Queue[int]()\nmake()", 1, 0),
        ("jobs: Queue[int] = Queue()", 1, 0),
        ("prices = Dict[str, int]()", 1, 0),
    ],
)
def test_private_variable_is_printed_once_and_not_logged(run, capsys, caplog, source, times, count):
    run(source, times)
    printed = capsys.readouterr().err
    assert printed.count("shop.py:2: shop.") == printed.count(" is private, ") == count
    assert not caplog.records


def test_variable_is_not_printed_again_after_an_edit_has_moved_it(run, capsys):
    run("lock = Lock()", times=2)
    run("\nlock = Lock()")
    (line,) = capsys.readouterr().err.splitlines()
    assert "shop.py:2: shop.lock is private" in line
    assert "pass name='shop.lock'" in line


def test_second_file_with_the_same_module_name_is_printed(run, capsys):
    run("lock = Lock()", folder="first")
    run("lock = Lock()", folder="second")
    (line,) = capsys.readouterr().err.splitlines()
    assert "second" in line.partition(": shop.lock is private")[0]


def test_warning_for_a_variable_that_is_assigned_twice_names_that_cause(run, capsys):
    run("lock = Lock()\nlock = Lock()")
    (line,) = capsys.readouterr().err.splitlines()
    assert "shop.py:3: shop.lock is private" in line
    assert "the variable was assigned before" in line


def test_subscripted_subclass_is_printed(run, capsys):
    run("import typing\nclass Jobs(Queue[typing.TypeVar('T')]): pass\njobs = Jobs[int]()")
    assert "`jobs: Jobs[int] = Jobs()`" in capsys.readouterr().err


def test_object_of_a_replicated_class_is_advised_to_use_named(run, capsys):
    run("from dthreading.objects.ready import Claim\nexport = Claim()", times=2)
    said = capsys.readouterr().err
    assert "named('shop.export', Claim)" in said
    assert "private=True" not in said


def test_naming_mode_auto_prints_nothing(run, capsys, monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    run("lock = Lock(); jobs = Queue[int]()", times=2)
    assert not capsys.readouterr().err


def test_cell_that_runs_again_prints_nothing(capsys):
    cell = {"__name__": "__main__"}
    for _ in range(2):
        exec(f"{IMPORTS}\njobs = Queue()\nresults = Queue[int]()", cell)
    assert not capsys.readouterr().err


@pytest.fixture
def _naming_mode_warn(_no_names_taken, monkeypatch):
    """The mode of a process with servers, which has not warned yet."""
    monkeypatch.setenv("DTHREADING_NAMING", "warn")
    warned_sites = set()
    for module in (names, private_sites, warning):
        monkeypatch.setattr(module, "warned_sites", warned_sites)
    monkeypatch.setattr(automatic_names, "_subscripted_warnings", {})


@pytest.mark.usefixtures("_naming_mode_warn")
def test_first_subscripted_line_is_a_warning_and_further_variables_are_printed(run, capsys):
    """Released versions have warned of only the first such line, so no other may raise or run log handlers."""
    with warnings.catch_warnings(record=True, action="always", category=PrivateNameWarning) as caught:
        run("jobs = Queue[int]()\nresults = Queue[int]()\nfor _ in range(3): spare = Queue[int]()")
    assert [(one.filename[-len("shop.py") :], one.lineno) for one in caught] == [("shop.py", 2)]
    (printed,) = capsys.readouterr().err.splitlines()
    assert "shop.py:3: shop.results is private" in printed


@pytest.mark.usefixtures("_naming_mode_warn")
def test_subscripted_variable_is_not_printed_once_the_mode_is_auto(run, capsys, monkeypatch):
    with pytest.warns(PrivateNameWarning):
        run("jobs = Queue[int]()")
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    run("results = Queue[int]()")
    assert not capsys.readouterr().err


@pytest.mark.usefixtures("_naming_mode_warn")
def test_warning_of_a_subscripted_line_adds_nothing_to_the_globals_of_its_module(run):
    with pytest.warns(PrivateNameWarning):
        run("queues = (lambda: {name: Queue[int]() for name in globals()})()")


@pytest.mark.usefixtures("_naming_mode_warn")
def test_subscripted_subclass_still_raises_after_a_silenced_line(run):
    with warnings.catch_warnings(action="ignore"):
        run("jobs = Queue[int]()")
    with pytest.raises(PrivateNameWarning):
        run("import typing\nclass Jobs(Queue[typing.TypeVar('T')]): pass\nJobs[int]()")


@pytest.mark.usefixtures("_naming_mode_warn")
@pytest.mark.parametrize("call", ["Jobs[int]()", "Queue[int](redeliver=True)"])
def test_subscripted_call_that_warns_for_each_object_is_shown_once_for_all_its_lines(run, call):
    with warnings.catch_warnings(record=True, action="default", category=PrivateNameWarning) as caught:
        run(f"import typing\nclass Jobs(Queue[typing.TypeVar('T')]): pass\n{call}\n{call}")
    assert [(one.filename[-len("shop.py") :], one.lineno) for one in caught] == [("shop.py", 4)]


@pytest.mark.usefixtures("_naming_mode_warn")
def test_subscripted_call_while_the_first_warning_is_shown_gets_no_second_one(run):
    """A log handler or another thread may make such a call."""
    with warnings.catch_warnings(action="default", category=PrivateNameWarning):
        run(
            "import warnings; shown = []\n"
            "warnings.showwarning = lambda *arguments: (shown.append(arguments), Queue[str]())\n"
            "Queue[int]()\n"
            "assert len(shown) == 1"
        )


@pytest.mark.usefixtures("_naming_mode_warn")
def test_each_subscripted_call_that_raises_has_its_own_line(run, monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    for line in (2, 3):
        with pytest.raises(AmbiguousName, match=f"shop.py:{line}:"):
            run("\n" * (line - 2) + "Queue[int]()")


@pytest.mark.usefixtures("_naming_mode_warn")
def test_warning_of_a_subscripted_line_leaves_the_locals_of_its_function_alone(run):
    with pytest.warns(PrivateNameWarning):
        run("queues = {}\ndef make(mail, sms):\n    for name in locals(): queues[name] = Queue[int]()\nmake(1, 2)")


@pytest.mark.parametrize("line", ["jobs = Queue[int]()", "class Inner: jobs = Queue[int]()"])
def test_class_with_a_subscripted_line_keeps_its_attribute_class(run, line):
    run(
        "class Proxy:\n"
        "    __class__ = property(lambda self: int)\n"
        f"    {line}\n"
        "    def __init__(self): super().__init__()\n"
        "assert isinstance(Proxy(), int)"
    )


@pytest.mark.parametrize(
    ("source", "check"),
    [
        ("pairs = [(Queue[int](),\n name) for name in 'abc']", "[name for _, name in pairs] == ['a', 'b', 'c']"),
        ("name = 'a'; [name for name in 'bc']; jobs = Queue[int]()", "locals() is globals()"),
    ],
)
def test_subscripted_call_under_a_debugger_leaves_the_variables_alone(run, source, check):
    """On early releases of Python 3.12, tracing a frame whose `f_locals` has been read spoils its variables."""
    run(
        "import sys\n"
        "def trace(frame, event, arg): return trace\n"
        "previous = sys.gettrace()\n"
        "sys.settrace(trace); sys._getframe().f_trace = trace\n"
        f"try: {source}\n"
        "finally: sys.settrace(previous)\n"
        f"assert {check}"
    )


@pytest.mark.usefixtures("_naming_mode_warn")
def test_filter_for_the_module_typing_still_hides_the_warning_of_a_subscripted_line(run):
    """Released versions have attributed the warning to that module."""
    with warnings.catch_warnings(record=True, action="always", category=PrivateNameWarning) as caught:
        warnings.filterwarnings("ignore", module="typing")
        run("jobs = Queue[int]()\nresults = (lambda: Queue())()")
    assert [one.lineno for one in caught] == [3]


@pytest.mark.usefixtures("_naming_mode_warn")
def test_filter_around_a_subscripted_call_inside_an_expression_hides_its_warning(run):
    """The warning is not deferred to the first use, when the filter is gone."""
    with warnings.catch_warnings(record=True, action="always", category=PrivateNameWarning) as caught:
        run(
            "import warnings\n"
            "with warnings.catch_warnings(action='ignore'): queues = {'jobs': Queue[int]()}\n"
            "queues['jobs'].put(1)"
        )
    assert not caught
