# SPDX-License-Identifier: Apache-2.0
"""Prints the tests of the folders that a change has touched, for `make test-changed`.

    python -m tests.changed [REVISION]

The change is all that differs from the common ancestor with that revision, committed or not. The default is
origin/main, or main in a clone without that.
"""

import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]

PACKAGES: Final = ("dthreading", "replicas")

FORGOTTEN_STEPS: Final = (
    "tests/project/test_kinds.py",
    "tests/project/test_situations.py",
    "tests/system/released/test_additions.py",
)
"""The tests that name what a new class or operation lacks. They run after any change of the packages."""

NOT_MIRRORED: Final = {
    "benchmarks": "tests/project/benchmarks",
    "compat": "tests/system/concoord",
    "deploy": "tests/system/deploy",
    "examples": "tests/system/demo",
    "pytest_dthreading.py": "tests/dthreading/testing/plugin",
}

TOP_FOLDERS: Final = ("tests", "tests/dthreading", "tests/replicas", "tests/system", "tests/faults")
"""These hold too many tests to run for one change, so their subfolders are left out."""

NOT_ON_LINUX: Final = "tests/system/laptops"
"""`make test-portable` runs these."""


def changed_files(root: Path, revision: str | None = None) -> list[str]:
    """Return the files that were added, edited or removed. A renamed one counts under both names."""

    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=root, text=True)

    if revision is None:
        revision = "origin/main" if git("branch", "--remotes", "--list", "origin/main") else "main"
    tracked = git("diff", "-z", "--name-only", "--no-renames", "--merge-base", revision)
    untracked = git("ls-files", "-z", "--others", "--exclude-standard")
    return (tracked + untracked).split("\0")[:-1]


def selected_tests(files: Iterable[str]) -> list[str]:
    """Return the test files for these changed files."""
    found = {test for file in files for test in _tests_of(Path(file))}
    return sorted(test for test in found if not test.startswith(NOT_ON_LINUX))


def _tests_of(file: Path) -> list[str]:
    top = file.parts[0]
    if top in PACKAGES:
        return [*_tests_near("tests" / file.parent), *FORGOTTEN_STEPS]
    if file.match("test_*.py") and (ROOT / file).exists():
        return [file.as_posix()]
    if top == "tests":
        return _tests_near(file.parent)
    if top in NOT_MIRRORED:
        return _tests_near(Path(NOT_MIRRORED[top]))
    return ["tests/project/test_documents.py", "tests/project/test_tooling.py"]


def _tests_near(start: Path) -> list[str]:
    """Return the tests in that folder, or else in the nearest one above it that has any."""
    for folder in [start, *start.parents][:-1]:
        pattern = "test_*.py" if folder.as_posix() in TOP_FOLDERS else "**/test_*.py"
        if tests := list((ROOT / folder).glob(pattern)):
            return [test.relative_to(ROOT).as_posix() for test in tests]
    return []


if __name__ == "__main__":
    try:
        print(*selected_tests(changed_files(ROOT, *sys.argv[1:])))
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)  # git has said why
