# SPDX-License-Identifier: Apache-2.0
"""The working directory when dthreading was imported. The process may change it before it makes its first lock."""

# ruff: noqa: PTH109 - pathlib takes longer than all that is imported here

import os
import sys

__all__ = ["STARTED_IN"]


def _started_in() -> str:
    parents = getattr(sys.modules.get("multiprocessing.process"), "ORIGINAL_DIR", None)
    try:
        return parents or os.getcwd()
    except OSError:  # it was removed
        return "/"


STARTED_IN = _started_in()
"""The base of relative paths, and the project of a program that is typed or piped in."""
