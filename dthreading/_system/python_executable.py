# SPDX-License-Identifier: Apache-2.0
"""Finds the Python with which this program starts other processes."""

import os
import sys

__all__ = ["is_named_python", "python_executable"]


def python_executable() -> str:
    """Returns `sys.executable`, unless that is a program that embeds Python, such as uWSGI, and a Python is found."""
    if not sys.executable or is_named_python(sys.executable):
        return sys.executable
    version = f"{sys.version_info.major}.{sys.version_info.minor}{getattr(sys, 'abiflags', '')}"
    for prefix in (sys.exec_prefix, sys.base_exec_prefix):
        python = f"{prefix}/bin/python{version}"
        if os.access(python, os.X_OK):
            return python
    return sys.executable  # it may be a Python of another name


def is_named_python(path: str) -> bool:
    """Whether the file has a name such as `python3`. Debian's `uwsgi_python3` has not."""
    return os.path.basename(path).lower().startswith("python")  # noqa: PTH119 - pathlib is slow to import
