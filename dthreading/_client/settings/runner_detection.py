# SPDX-License-Identifier: Apache-2.0
"""Finds out whether this process belongs to a test run, and to which one. The *runner* is this process or an ancestor.

A test run has namespaces of its own and ignores `client.toml`, so that tests do not take the locks of production.

A run is recognized by what is visible of its process from outside, so that all its descendants agree:

- pytest by the environment variables that it has set since its start. A plugin would be simpler, but would be loaded
  into every test run of the Python environment.
- unittest and Django by their command lines.
- A file of tests that is run by hand, by its source.

Any other runner is recognized by unittest's frames on a stack, and sets a variable for its children.
"""

# ruff: noqa: PTH113, PTH118, PTH119 - pathlib takes longer than all that is imported here

import io
import os
import sys
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import REMOTE_RUN, XDIST_RUN
from dthreading._system.os_calls import getpid
from dthreading._system.platforms import IS_POSIX
from dthreading._system.processes import Process, find, is_fork_of, is_fork_server_command

# --- Recognizing the command lines and scripts that run tests

COMMANDS: Final = {
    ("-m", "unittest"), ("-m", "unittest.__main__"), ("-m", "doctest"), ("-m", "nose2"),
    ("manage.py", "test"), ("django-admin", "test"), ("django", "test"),
}  # fmt: skip
"""Pairs of adjacent arguments that mark the command line of a test run."""

PYTEST_COMMANDS: Final = ("pytest", "py.test")

TEXT_BYTES_MAX: Final = 1024 * 1024
"""How much of a script is read. A larger file is probably an archive."""

PYTHON_FLAGS: Final = "bBdEiIOPqRsSuvx"
"""Python's options without a value. They may be joined with another option, as in `-um`."""


def script_arguments(arguments: list[str]) -> list[str] | None:
    """A Python command line without the interpreter and its options, so that it starts with a file, `-m` or `-c`.

    The list is empty if there is none of those, as for an interactive interpreter. None if the program is not Python.
    """
    if not arguments or not _base_name(arguments[0]).lower().startswith("python"):  # a Mac has "Python"
        return None
    rest = iter(arguments[1:])
    for argument in rest:
        if not argument.startswith("-") or argument == "-":
            return [argument, *rest]
        if argument.startswith("--"):
            if argument == "--check-hash-based-pycs":  # the only long option with a value
                next(rest, "")
            continue
        option = argument[1:].lstrip(PYTHON_FLAGS)
        if option.startswith(("c", "m")):
            value = option[1:] or next(rest, "")  # `-mpytest`, or `-m pytest`
            return [f"-{option[0]}", value, *rest]
        if option in {"W", "X"}:
            next(rest, "")  # its value
    return []


def is_runner_command(command: list[str]) -> bool:
    """Returns whether `command` is the command line of pytest or of another known runner."""
    arguments = script_arguments(command) or []
    match arguments:
        case ["-m", program, *_] | [program, *_] if _base_name(program) in PYTEST_COMMANDS:
            return True
    return has_test_command(arguments)


def has_test_command(arguments: list[str]) -> bool:
    """Returns whether two adjacent arguments, without their folders, are one of `COMMANDS`."""
    if is_fork_server_command(arguments):  # it repeats the arguments of its parent, which is the real runner
        return False
    return not COMMANDS.isdisjoint(pairwise(map(_base_name, arguments)))


def _base_name(argument: str) -> str:
    return os.path.basename(argument).removesuffix(".exe")


def runs_test_script(process: Process, arguments: list[str]) -> bool:
    """Returns whether the process was started with a file of tests. `arguments` are its `script_arguments`."""
    return _is_test_source(*_script_of(process, arguments))


def is_test_file(path: str) -> bool:
    """Returns whether running that file would count as a test run."""
    return _is_test_source(path, _text_of(path))


def doubtful_script(process: Process, *, is_runner_active: bool) -> str | None:
    """Returns the name of the process's script, if that counts as a file of tests but may be a program."""
    name, text = _script_of(process, script_arguments(process.command_line) or [])
    if not _is_test_source(name, text):
        return None
    with loading():
        from dthreading._client.settings.runner_script import only_runs_tests  # noqa: PLC0415 - `ast` is slow to import

    if only_runs_tests(text, _stem(name), is_runner_active=is_runner_active):
        return None
    return name or "-c"


def script_resembling_tests(process: Process) -> str | None:
    """The name of the process's script, if that is named like a file of tests, and would count as one as "test.py"."""
    name, text = _script_of(process, script_arguments(process.command_line) or [])
    if _is_named_like_tests(_stem(name)) and _is_test_source("test.py", text):
        return name
    return None


def _is_named_like_tests(stem: str) -> bool:
    return stem.startswith("test") or stem.endswith(("_test", "tests"))


def _stem(path: str) -> str:
    return os.path.basename(path).removesuffix(".py")


def _script_of(process: Process, arguments: list[str]) -> tuple[str, bytes]:
    """Returns the path and the source of what the process runs. Either may be empty."""
    match arguments:
        case ["-c", code, *_]:
            return "", os.fsencode(code)
        case ["-m", module, *_]:
            name = module.replace(".", "/") + ".py"
            return name, _script_text(process, name)
        case [name, *_]:
            return name, _script_text(process, name)
    return "", b""


def _is_test_source(name: str, text: bytes) -> bool:
    """Returns whether `text` is the source of a file of tests. `name` is its path, and is empty for `python -c`."""
    # Most scripts are ruled out by a search for words, which is much faster than parsing them.
    if b"test" not in text.lower():
        return False
    stem = _stem(name)
    is_named_like_tests = _is_named_like_tests(stem)
    if not is_named_like_tests and not any(runner in text for runner in (b"unittest", b"pytest", b"doctest")):
        return False
    with loading():
        from dthreading._client.settings.runner_script import runs_tests  # noqa: PLC0415 - `ast` is slow to import

    return runs_tests(text, is_named_like_tests=is_named_like_tests, stem=stem)


def _script_text(process: Process, name: str) -> bytes:
    """Returns the source of the process's script, whose path `name` may be relative; empty if it cannot be read."""
    for folder in (process.folder, process.environment.get("PWD", "/")):  # tests change their folder
        if text := _text_of(os.path.join(folder, name)):
            return text
    return b""


def _text_of(path: str) -> bytes:
    if not os.path.isfile(path):  # reading a pipe would consume its data
        return b""
    try:
        with io.FileIO(path) as file:
            return file.read(TEXT_BYTES_MAX)
    except OSError:
        return b""


# --- Finding the run

CURRENT_TEST: Final = "PYTEST_CURRENT_TEST"

PYTEST_VARIABLES: Final = ("PYTEST_VERSION", CURRENT_TEST, XDIST_RUN)

RUN_VARIABLE: Final = "DTHREADING_TEST_RUN"
"""Names the process of a runner that cannot be recognized from outside: see `_become_runner`."""

HOME_VARIABLES: Final = ("HOME" if IS_POSIX else "USERPROFILE", "XDG_STATE_HOME")
"""The variables that locate the embedded group. Programs with another home have their own group, and are not in the
run.
"""

_run_name: str | None = None
"""The result of `current`; None until it is final. A forked child inherits it."""


class _Run(NamedTuple):
    """A test run, which is identified by the process of its runner."""

    runner: Process
    is_remote: bool = False
    """Whether `runner` is a remote worker of pytest-xdist, which stands for the real runner."""

    @property
    def name(self) -> str:
        if self.is_remote:
            return REMOTE_RUN + os.environ.get(XDIST_RUN, str(self.runner))
        return str(self.runner)


def current() -> str:
    """Returns the name of the test run, which is usually its runner's `PID.START_TIME`; "" outside a test run.

    If only a stack shows that unittest is running, this also sets `RUN_VARIABLE` for child processes.
    """
    global _run_name  # noqa: PLW0603 - a cache for the process
    if _run_name is not None:
        return _run_name
    run = _find_run()
    if run is None and _is_in_unittest():
        run = _become_runner()
    name = "" if run is None else run.name
    # While pytest is collecting it may have set no variable yet, so a negative result is not final.
    is_final = run is not None or "_pytest.config" not in sys.modules
    if is_final and _run_name is None:  # another thread may have set it meanwhile
        _run_name = name
    return name


def _become_runner() -> _Run | None:
    """Marks this process, or the one that it was forked from, as the runner for its children."""
    process = find(getpid())
    if process is None:
        return None
    runner = _fork_origin(process)
    os.environ[RUN_VARIABLE] = str(runner)
    return _Run(runner)


def act_as_runner() -> None:
    """Makes this process count as a test run, for a command that shows the settings of one."""
    global _run_name  # noqa: PLW0603 - a cache for the process
    _run_name = str(find(getpid()) or getpid())


def inherit(name: str | None) -> None:
    """Sets the result of `current` for a child of `multiprocessing`. With None, the next call looks for the run."""
    global _run_name  # noqa: PLW0603 - a cache for the process
    _run_name = name


def doubtful_runner() -> str | None:
    """Returns the script whose source makes this a test run, if it may be a program instead."""
    if not os.environ.keys().isdisjoint((*PYTEST_VARIABLES, RUN_VARIABLE)):
        return None
    run = _find_run()
    if run is None or is_runner_command(run.runner.command_line):
        return None
    return doubtful_script(run.runner, is_runner_active=_is_in_unittest())


def doubtful_program() -> str | None:
    """Outside a test run: the script of this process or of an ancestor, if it may be a file of tests after all."""
    for process in _process_and_ancestors(getpid()):
        script = script_resembling_tests(process)
        if script and _has_our_home(process):
            return script
    return None


def detect_unittest() -> None:
    """Sets RUN_VARIABLE now if unittest is running. Called when a module makes its first object.

    The first use of an object would be too late, since a test may start a child process before it uses a lock itself.
    """
    if _run_name is None and _is_in_unittest():
        current()


def environment_of_runner() -> Mapping[str, str] | None:
    """Returns the environment of the test runner that is this process or one of its ancestors; None if there is none.

    Unlike `current` it also finds a runner whose test has cleared this process's environment or given it another home,
    and one that is still collecting. Its result is not cached. If this process belongs to the run, its own
    environment stands in for the runner's.
    """
    if _run_name or _is_in_unittest() or is_runner_command(sys.orig_argv):
        return os.environ
    if _find_run() is not None:  # it finds only a runner with our own home
        return os.environ
    return _environment_of_ancestor_runner()


def _environment_of_ancestor_runner() -> Mapping[str, str] | None:
    """The environment of the nearest runner above this process, whatever its home folder; None if there is none."""
    process = find(getpid())
    if process is None:  # this system shows no ancestors
        if not os.environ.keys().isdisjoint((CURRENT_TEST, XDIST_RUN, RUN_VARIABLE)):
            return os.environ
        return None
    for ancestor in _process_and_ancestors(process.parent):
        if is_runner_command(ancestor.command_line):
            return ancestor.environment
    if XDIST_RUN in os.environ:  # a remote worker has no runner above it
        for worker in _process_and_ancestors(process.pid):
            if XDIST_RUN in _variables_changed_by(worker, _pytest_variables()):
                return os.environ if worker == process else worker.environment
    # A test has started this process as a daemon or in a container, so the runner's environment is not visible.
    if CURRENT_TEST in os.environ or XDIST_RUN in os.environ:
        return {}
    return None


def _process_and_ancestors(pid: int) -> Iterator[Process]:
    process = find(pid)
    while process is not None:
        yield process
        process = find(process.parent)


def _find_run() -> _Run | None:
    """Returns the run whose runner is this process or an ancestor, unless that has another home folder.

    The nearest process that runs pytest or another test command is preferred. Otherwise it is the outermost script of
    tests, since such scripts start each other as helpers.
    """
    pytest_variables = _pytest_variables()
    outermost_script = None
    run = None
    for process in _process_and_ancestors(getpid()):
        changed_by_pytest = _variables_changed_by(process, pytest_variables)
        if XDIST_RUN in changed_by_pytest:
            run = _run_of_worker(_fork_origin(process))
            break
        if changed_by_pytest:
            run = _Run(process)
            break
        arguments = script_arguments(process.command_line) or []
        if has_test_command(arguments):
            run = _Run(_fork_origin(process))
            break
        is_marked = os.environ.get(RUN_VARIABLE) == str(process)
        if (is_marked or runs_test_script(process, arguments)) and _has_our_home(process):
            outermost_script = _Run(process)
    if run is not None and _has_our_home(run.runner):
        return run
    return outermost_script


def _run_of_worker(worker: Process) -> _Run:
    """The run of a worker of pytest-xdist. A remote one is the child of a daemon or a shell, and not of the runner."""
    parent = find(worker.parent)
    if parent is not None:
        # Any script may call pytest. Its workers inherit this variable, or before pytest 8.2 only have these options.
        is_started_by_pytest = "PYTEST_VERSION" in os.environ or {"-u", "-c"}.issubset(worker.command_line)
        if is_runner_command(parent.command_line) or (is_started_by_pytest and _has_our_home(parent)):
            return _Run(parent)
    return _Run(worker, is_remote=True)


def _pytest_variables() -> dict[str, str]:
    return {name: value for name in PYTEST_VARIABLES if (value := os.environ.get(name))}


def _variables_changed_by(process: Process, variables: dict[str, str]) -> set[str]:
    """The names of pytest's variables that the process has changed since its start; `variables` has their values.

    The result is empty if it has only removed some, since a process need not be pytest to do so.
    """
    if not variables:
        return set()
    at_start = _environment_at_start(process)
    if variables.items() <= at_start.items():
        return set()
    return {name for name in PYTEST_VARIABLES if variables.get(name) != at_start.get(name)}


def _environment_at_start(process: Process) -> dict[str, str]:
    """Returns the environment that the process was started with, as far as pytest's variables go.

    Windows shows only present environments, so there the parent's environment is used as an estimate.
    """
    if IS_POSIX:
        return process.environment
    parent = find(process.parent)
    if parent is None:
        return {}
    inherited = {name: value for name, value in parent.environment.items() if name in os.environ}
    if is_runner_command(process.command_line):  # it is a run of its own, even if a test has started it
        return {name: value for name, value in inherited.items() if name == XDIST_RUN}
    if not inherited.keys().isdisjoint(PYTEST_VARIABLES):  # the parent may have gone on to its next test
        return {**inherited, CURRENT_TEST: os.environ.get(CURRENT_TEST, "")}
    return inherited


def _is_in_unittest() -> bool:
    """Returns whether some thread loads or runs tests."""
    if "unittest" not in sys.modules:
        return False
    frames = list(sys._current_frames().values())  # noqa: SLF001 - the only way to see other threads
    while frames:
        frame = frames.pop()
        if frame.f_globals.get("__name__") in {"unittest.main", "unittest.loader", "unittest.suite"}:
            return True
        if frame.f_back is not None:
            frames.append(frame.f_back)
    return False


def _fork_origin(process: Process) -> Process:
    """Returns the process, or the ancestor that it was forked from: a forked child has its parent's command line."""
    while True:
        parent = find(process.parent)
        if parent is None or not is_fork_of(process, parent):
            return process
        process = parent


def _has_our_home(runner: Process) -> bool:
    environment = runner.environment
    return all(environment.get(name) == os.environ.get(name) for name in HOME_VARIABLES)
