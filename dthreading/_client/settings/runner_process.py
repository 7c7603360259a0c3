# SPDX-License-Identifier: Apache-2.0
"""Finds the test run that this process belongs to: one in this process, or in an ancestor.

A run is recognized by what is visible of its process from outside, so that all its descendants agree:

- pytest by the variables that it has set since its own start. So no plugin is needed, which every test run in the same
  environment would have to load.
- unittest and Django by their command lines.
- A file of tests that is run by hand, by its source.

Any other runner is recognized by unittest's frames on a stack, and sets a variable for its children.
"""

# ruff: noqa: PTH113, PTH118, PTH119 - pathlib takes longer than all that is imported here

from __future__ import annotations

import io
import os
import sys
from collections.abc import Mapping
from itertools import pairwise
from typing import Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.processes import Process, find

__all__ = ["current", "environment_of_runner", "notice", "script_arguments"]

XDIST_RUN: Final = "PYTEST_XDIST_TESTRUNUID"
"""Set in the workers of pytest-xdist, which the process of the run has started."""

PYTEST_VARIABLES: Final = ("PYTEST_VERSION", "PYTEST_CURRENT_TEST", XDIST_RUN)

RUN_VARIABLE: Final = "DTHREADING_TEST_RUN"

COMMANDS: Final = {
    ("-m", "unittest"), ("-m", "unittest.__main__"), ("-m", "doctest"), ("-m", "nose2"),
    ("manage.py", "test"), ("django-admin", "test"), ("django", "test"),
}  # fmt: skip
"""Pairs of adjacent arguments that mark the command line of a test run."""

PYTEST_COMMANDS: Final = ("pytest", "py.test")

HOME_VARIABLES: Final = ("HOME", "XDG_STATE_HOME")
"""The variables that locate the embedded group. Programs with another home have their own group, and are not in the
run.
"""

TEXT_BYTES_MAX: Final = 1024 * 1024
"""How much of a script is read: a larger one is an archive."""

_known: Final[list[str]] = []
"""The cached result, once it is final. A forked child inherits it."""


def current() -> str:
    """The name of the test runner's process; "" outside a test run."""
    if _known:
        return _known[0]
    runner = _runner()
    if runner is None and _is_in_unittest() and (own := find(os.getpid())) is not None:
        runner = _unforked(own)
        os.environ[RUN_VARIABLE] = str(runner)
    found = "" if runner is None else str(runner)
    if found or "_pytest.config" not in sys.modules:  # else pytest has set nothing yet: it is still collecting
        _known.append(found)
    return found


def notice() -> None:
    """Called when a module makes its first object. Under unittest, marks the run for children now: a test may start a
    program before it uses a lock itself.
    """
    if not _known and _is_in_unittest():
        current()


def environment_of_runner() -> Mapping[str, str] | None:
    """The environment of the test runner that is this process or one of its ancestors; None if there is none.

    Unlike `current` it also finds a runner whose test has cleared this process's environment or given it another home,
    and one that is still collecting. Its result is not cached.
    """
    if (_known and _known[0]) or _is_in_unittest() or _is_runner(sys.orig_argv) or _runner() is not None:
        return os.environ
    process = find(os.getpid())
    if process is None:  # this system shows no ancestors
        return os.environ if "PYTEST_CURRENT_TEST" in os.environ or RUN_VARIABLE in os.environ else None
    while (process := find(process.parent)) is not None:
        if _is_runner(process.words):
            return process.environment
    return {} if "PYTEST_CURRENT_TEST" in os.environ else None  # a test's daemon or container has no such ancestor


def _is_runner(command: list[str]) -> bool:
    """Whether that is the command line of pytest or of another known runner."""
    arguments = [os.path.basename(argument) for argument in script_arguments(command) or []]
    program = arguments[1:2] if arguments[:1] == ["-m"] else arguments[:1]
    return any(name in PYTEST_COMMANDS for name in program) or not COMMANDS.isdisjoint(pairwise(arguments))


def _runner() -> Process | None:
    """The nearest ancestor that is a test runner. Files of tests start each other as helpers, so of those the outermost
    counts.
    """
    now = {name: value for name in PYTEST_VARIABLES if (value := os.environ.get(name))}
    process, by_hand = find(os.getpid()), None
    while process is not None:
        arguments, before = script_arguments(process.words) or [], process.environment if now else {}
        if any(before.get(name) != value for name, value in now.items()):
            process = process if now.get(XDIST_RUN) == before.get(XDIST_RUN) else find(process.parent)
            break
        if not COMMANDS.isdisjoint(pairwise(map(os.path.basename, arguments))):
            process = _unforked(process)
            break
        if (os.environ.get(RUN_VARIABLE) == str(process) or _runs_tests(process, arguments)) and _has_our_home(process):
            by_hand = process
        process = find(process.parent)
    return process if process is not None and _has_our_home(process) else by_hand


def script_arguments(arguments: list[str]) -> list[str] | None:
    """Python's command line from the file, `-m` or `-c` on. None for other programs."""
    if not arguments or not os.path.basename(arguments[0]).startswith("python"):
        return None
    rest = iter(arguments[1:])
    for argument in rest:
        if not argument.startswith("-") or argument == "-":
            return [argument, *rest]
        option = "" if argument.startswith("--") else argument[1:].lstrip("bBdEiIOPqRsSuvx")
        if option.startswith(("c", "m")):
            return [f"-{option[0]}", option[1:] or next(rest, ""), *rest]
        if option in {"W", "X"}:
            next(rest, "")
    return []


def _runs_tests(process: Process, arguments: list[str]) -> bool:
    """Whether the process was started with a file of tests."""
    if not arguments:
        return False
    name, text = "", os.fsencode(arguments[1]) if arguments[0] == "-c" else b""
    if not text:
        name = f"{arguments[1].replace('.', '/')}.py" if arguments[0] == "-m" else arguments[0]
        folders = (f"/proc/{process.pid}/cwd", process.environment.get("PWD", "/"))  # tests change their folder
        text = next(filter(None, (_text_of(os.path.join(folder, name)) for folder in folders)), b"")
    if b"test" not in text.lower():
        return False
    stem = os.path.basename(name).removesuffix(".py")
    is_named_like_tests = stem.startswith("test") or stem.endswith(("_test", "tests"))
    if not is_named_like_tests and not any(runner in text for runner in (b"unittest", b"pytest", b"doctest")):
        return False
    with loading():
        from dthreading._client.settings.runner_script import runs_tests  # noqa: PLC0415 - brings `ast`, which takes long

    return runs_tests(text, is_named_like_tests=is_named_like_tests)


def _text_of(path: str) -> bytes:
    if not os.path.isfile(path):  # a pipe would be emptied
        return b""
    try:
        with io.FileIO(path) as file:
            return file.read(TEXT_BYTES_MAX)
    except OSError:
        return b""


def _is_in_unittest() -> bool:
    """Whether some thread loads or runs tests."""
    frames = list(sys._current_frames().values()) if "unittest" in sys.modules else []  # noqa: SLF001
    while frames:
        frame = frames.pop()
        if frame.f_globals.get("__name__") in {"unittest.main", "unittest.loader", "unittest.suite"}:
            return True
        if frame.f_back is not None:
            frames.append(frame.f_back)
    return False


def _unforked(process: Process) -> Process:
    """The process, or the ancestor that it was forked from: a forked child has its parent's command line."""
    while (parent := find(process.parent)) is not None and parent.stack == process.stack != 0:
        process = parent
    return process


def _has_our_home(runner: Process) -> bool:
    its = runner.environment
    return all(its.get(name) == os.environ.get(name) for name in HOME_VARIABLES)
