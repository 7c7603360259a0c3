# SPDX-License-Identifier: Apache-2.0
"""The working directory, the script and the time when dthreading was imported. All may change before the process makes
its first lock.
"""

# ruff: noqa: PTH109, PTH110, PTH118 - pathlib takes longer than all that is imported here

import os
import sys

from dthreading._system.os_calls import boottime

__all__ = ["BEGAN_S", "SCRIPT", "STARTED_IN", "located"]

BEGAN_S = boottime()
"""Inherited by a fork. The kernel's start time would be that of a shell which ran other programs before its `exec`."""


def _started_in() -> str:
    parents = getattr(sys.modules.get("multiprocessing.process"), "ORIGINAL_DIR", None)
    try:
        return parents or os.getcwd()
    except OSError:  # it was removed
        return "/"


STARTED_IN = _started_in()
"""The base of relative paths, and the project of a program that is typed or piped in."""

SCRIPT = next(iter(getattr(sys, "argv", ())), "")
"""`sys.argv[0]`, which a launcher such as cProfile sets to the script that it runs."""


def located(path: str) -> str:
    """A path of a setting. A relative one that is missing in the working directory is looked for in `STARTED_IN`."""
    former = os.path.join(STARTED_IN, path)
    return former if path and not os.path.exists(path) and os.path.exists(former) else path
