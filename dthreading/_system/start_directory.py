# SPDX-License-Identifier: Apache-2.0
"""Records the working directory, the script and the time at the moment when dthreading is imported.

They are needed when the process makes its first object, by which time it may have changed its directory or `sys.argv`.
"""

# ruff: noqa: PTH109, PTH110, PTH118 - pathlib takes longer than all that is imported here

import os
import sys

from dthreading._system.os_calls import boottime

BEGAN_S = boottime()
"""When the program began, by `boottime`. A forked child inherits the value.

The kernel's start time of the process could be too early: a shell may run other programs before it calls `exec`.
"""


def _started_in() -> str:
    """The working directory, or the one that `multiprocessing` has recorded, which a child gets from its parent."""
    if original := getattr(sys.modules.get("multiprocessing.process"), "ORIGINAL_DIR", None):
        return str(original)
    try:
        return os.getcwd()
    except OSError:  # it was removed
        return "/"


STARTED_IN = _started_in()
"""The base of relative paths, and the project of a program that is typed or piped in."""

SCRIPT = next(iter(getattr(sys, "argv", ())), "")
"""`sys.argv[0]`, which a launcher such as cProfile sets to the script that it runs."""


def located(path: str) -> str:
    """Resolves a setting's relative path against `STARTED_IN` if the file exists only there. Else returns `path`."""
    if not path or os.path.exists(path):
        return path
    at_start = os.path.join(STARTED_IN, path)
    if os.path.exists(at_start):
        return at_start
    return path
