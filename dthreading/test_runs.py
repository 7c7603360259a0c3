# SPDX-License-Identifier: Apache-2.0
"""Which run of tests this process belongs to: one in it, or in a process above it.

A run is known by what can be seen of its process from outside, so that all which it starts come to the same result:

- pytest by what it sets in its environment, which was not there when it was started itself. So it needs no plugin,
  which every run of tests in the same environment would have to load.
- unittest and Django by their command lines.
- A file of tests that is run by hand by its text.

Any other runner is known by the calls of unittest that are under way, and tells its children.
"""

# ruff: noqa: PTH113, PTH118, PTH119 - pathlib takes longer than all that is imported here

from __future__ import annotations

import io
import os
import sys
from itertools import pairwise
from typing import Final

from dthreading.wire.lazy_import import loading
from dthreading.wire.processes import Process, find

__all__ = ["current", "notice"]

XDIST_RUN: Final = "PYTEST_XDIST_TESTRUNUID"
"""Set in the workers of pytest-xdist, which the process of the run has started."""

SIGNS: Final = ("PYTEST_VERSION", "PYTEST_CURRENT_TEST", XDIST_RUN)

TOLD: Final = "DTHREADING_TEST_RUN"

COMMANDS: Final = {
    ("-m", "unittest"), ("-m", "unittest.__main__"), ("-m", "doctest"), ("-m", "nose2"),
    ("manage.py", "test"), ("django-admin", "test"), ("django", "test"),
}  # fmt: skip
"""Two words that follow each other in the command line of a run."""

HOME: Final = ("HOME", "XDG_STATE_HOME")
"""What says where the embedded group is. A test that gives its programs a home of their own needs no other sign."""

TEXT_BYTES_MAX: Final = 1024 * 1024
"""So much of a script is read: a program that is larger is an archive."""

_known: Final[list[str]] = []
"""What was found, once it is settled: also in a forked child."""


def current() -> str:
    """The name of the process whose tests these are; "" where none are run."""
    if _known:
        return _known[0]
    runner = _runner()
    if runner is None and _is_in_unittest() and (own := find(os.getpid())) is not None:
        runner = _unforked(own)
        os.environ[TOLD] = str(runner)
    found = "" if runner is None else str(runner)
    if found or "_pytest.config" not in sys.modules:  # else pytest has set nothing yet: it is still collecting
        _known.append(found)
    return found


def notice() -> None:
    """A module makes its first object. Where unittest has imported it, children are told from now on: a test may start
    a program before it uses a lock itself.
    """
    if not _known and _is_in_unittest():
        current()


def _runner() -> Process | None:
    """The nearest that says so. Files of tests start each other as helpers, so of those it is the first."""
    now = {sign: value for sign in SIGNS if (value := os.environ.get(sign))}
    process, by_hand = find(os.getpid()), None
    while process is not None:
        words, before = _started(process.words), process.environment if now else {}
        if any(before.get(sign) != value for sign, value in now.items()):
            process = process if now.get(XDIST_RUN) == before.get(XDIST_RUN) else find(process.parent)
            break
        if not COMMANDS.isdisjoint(pairwise(map(os.path.basename, words))):
            process = _unforked(process)
            break
        if (os.environ.get(TOLD) == str(process) or _runs_tests(process, words)) and _has_our_home(process):
            by_hand = process
        process = find(process.parent)
    return process if process is not None and _has_our_home(process) else by_hand


def _started(words: list[str]) -> list[str]:
    """A command line from what Python runs on: a file, `-m` and a module, or `-c` and a text. Of others: nothing."""
    if not words or not os.path.basename(words[0]).startswith("python"):
        return []
    rest = iter(words[1:])
    for word in rest:
        if not word.startswith("-"):
            return [word, *rest]
        option = "" if word.startswith("--") else word[1:].lstrip("bBdEiIOPqRsSuvx")
        if option.startswith(("c", "m")):
            return [f"-{option[0]}", option[1:] or next(rest, ""), *rest]
        if option in {"W", "X"}:
            next(rest, "")
    return []


def _runs_tests(process: Process, words: list[str]) -> bool:
    """Whether what it was started with is a file of tests."""
    if not words:
        return False
    name, text = "", os.fsencode(words[1]) if words[0] == "-c" else b""
    if not text:
        name = f"{words[1].replace('.', '/')}.py" if words[0] == "-m" else words[0]
        folders = (f"/proc/{process.pid}/cwd", process.environment.get("PWD", "/"))  # tests change their folder
        text = next(filter(None, (_text_of(os.path.join(folder, name)) for folder in folders)), b"")
    if b"test" not in text.lower():
        return False
    stem = os.path.basename(name).removesuffix(".py")
    is_called_so = stem.startswith("test") or stem.endswith(("_test", "tests"))
    if not is_called_so and not any(runner in text for runner in (b"unittest", b"pytest", b"doctest")):
        return False
    with loading():
        from dthreading.test_files import runs_tests  # noqa: PLC0415 - brings `ast`, which takes long

    return runs_tests(text, is_called_so=is_called_so)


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
    """That process, or the one that has forked it: a child has the command line of its parent."""
    while (parent := find(process.parent)) is not None and parent.stack == process.stack != 0:
        process = parent
    return process


def _has_our_home(runner: Process) -> bool:
    its = runner.environment
    return all(its.get(name) == os.environ.get(name) for name in HOME)
