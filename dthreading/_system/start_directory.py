# SPDX-License-Identifier: Apache-2.0
"""The working directory and the script when dthreading was imported. The process may change both before it makes its
first lock.
"""

# ruff: noqa: PTH109, PTH110, PTH118 - pathlib takes longer than all that is imported here

import os
import sys

__all__ = ["SCRIPT", "STARTED_IN", "located"]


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
