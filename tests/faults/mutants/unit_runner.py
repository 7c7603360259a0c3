# SPDX-License-Identifier: Apache-2.0
"""Runs tests against mutants, one process each: `python -m tests.faults.mutants.unit_runner MUTANT=TEST ...`.

A TEST is a pytest argument: a file, a folder or one test, or several separated by commas. For each pair, a line
of JSON names the first test that failed, if any. With `--control` all tests run together, with the same modules
loaded through the import hook but unmutated: a test that depends on the product's file names, or that fails
anyway, fails there too and does not count. Nor does a mutant that uses a name which the product no longer has.
"""

import argparse
import json
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import hypothesis  # noqa: F401 - with pytest itself, what is most of a short test's time: once, before they are forked
import pytest

from tests.faults.mutants.catalogue import load
from tests.faults.mutants.import_hook import MUTANT_MARK, MutantImporter, install_control, install_mutant
from tests.faults.mutants.search import Outcome

TEST_S = 60
"""A test that takes longer than this is considered to hang because of the mutant."""


class FirstFailure:
    """Records the first failing test, the tests that have run, and whether the mutant itself is broken."""

    def __init__(self) -> None:
        self.test: str | None = None
        self.broken: str | None = None
        self.ran: set[str] = set()

    def pytest_exception_interact(self, call: Any, report: Any) -> None:
        """Record an exception from a test or from the import of its file."""
        error = call.excinfo.value
        frames = traceback.extract_tb(error.__traceback__)
        if isinstance(error, NameError | AttributeError) and frames and MUTANT_MARK in frames[-1].filename:
            self.broken = f"{type(error).__name__}: {error}"
        self.test = self.test or report.nodeid

    def pytest_runtest_logreport(self, report: Any) -> None:
        if report.when == "call":
            self.ran |= {report.nodeid, report.nodeid.partition("[")[0]}  # with and without its parameters
        if report.failed:
            self.test = self.test or report.nodeid


def run(name: str, importer: MutantImporter, tests: Sequence[str]) -> Outcome:
    """Run the tests in this process, which must not be used for anything else."""
    seen = FirstFailure()
    # With rewritten assertions, pytest in CI computes the whole diff of two values, which can take minutes.
    options = ["-x", "-q", "-p", "no:cacheprovider", f"--timeout={TEST_S}", "--assert=plain"]
    code = pytest.main([*options, *tests], plugins=[seen])
    ran = len(seen.ran.intersection(tests))
    if importer.unmutated:
        return Outcome(name, None, ran, f"nobody has imported {sorted(importer.unmutated)}")
    if code not in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED} or not seen.ran:
        return Outcome(name, None, ran, f"pytest ended with {code!r}")
    return Outcome(name, seen.test, ran, seen.broken)


def run_forked(name: str, install: Callable[[], MutantImporter], tests: Sequence[str]) -> Outcome:
    """Run the tests in a forked process whose output is discarded."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(reading)
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, 1)
        os.dup2(nowhere, 2)
        try:
            outcome = run(name, install(), tests)
        except BaseException as error:
            outcome = Outcome(name, None, 0, f"{type(error).__name__}: {error}")
        os.write(writing, json.dumps(outcome).encode())
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        said = pipe.read()
    os.waitpid(child, 0)
    return Outcome(*json.loads(said)) if said else Outcome(name, None, 0, "the process has died")


def main(argv: list[str] | None = None) -> int:
    """Print a line for each mutant. The exit status is 0 whether or not the tests fail."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.mutants.unit_runner", description=__doc__)
    parser.add_argument("pairs", nargs="+", metavar="MUTANT=TEST")
    parser.add_argument("--control", action="store_true", help="load the same modules without mutating them")
    options = parser.parse_args(argv)
    known = load()
    pairs = [pair.partition("=") for pair in options.pairs]
    runs = [(name, partial(install_mutant, known[name]), tests.split(",")) for name, _, tests in pairs]
    if options.control:
        together = [*dict.fromkeys(test for _, _, tests in runs for test in tests)]
        runs = [("control", partial(install_control, [known[name] for name, _, _ in runs]), together)]
    for one in runs:
        print(json.dumps(run_forked(*one)._asdict()), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
