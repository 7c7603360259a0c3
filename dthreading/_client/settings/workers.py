# SPDX-License-Identifier: Apache-2.0
"""Recognizes the workers of Dask, Ray, Spark and joblib, and the modules that were copied for them.

Such a worker runs its driver's code, but nothing in it names the driver's project: its main module is installed, and
each worker may have its own copy of a module. The driver need not have imported dthreading when it starts them, so it
is found among the worker's ancestors.
"""

# ruff: noqa: PTH112, PTH113, PTH118 - pathlib takes longer than all that is imported here

from __future__ import annotations

import os
import re
import sys
from typing import Final

from dthreading._client.settings.runner_process import script_arguments
from dthreading._system.modules.project_root import is_installed, project_of, project_of_folder
from dthreading._system.processes import find

__all__ = ["copied_as", "drivers_project", "original_of"]

_COPY_MARKS: Final = ("/dask-", "/runtime_resources/", "/userFiles-")
"""One of these is in the path of each copy. They spare other programs the compilation of `_COPY`."""

_COPY: Final = (
    r"/(?:dask-(?:scratch|worker)-space[^/]*/(?:worker|scheduler)-[^/]+"  # upload_file
    r"|runtime_resources/(?:working_dir|py_modules)_files/[^/]+"  # Ray's runtime_env
    r"|userFiles-[^/]+)"  # Spark's addPyFile
    r"/(?:[^/]+\.(?:zip|egg|pyz)/)?(.+)"
)

_WORKERS: Final = (
    "/ray/_private/workers/", "/pyspark/daemon.py", "/pyspark/worker.py", "pyspark.daemon", "pyspark.worker",
    "/distributed/cli/", "distributed.cli.", "/bin/dask", "/dask/__main__.py", "-m dask ", "popen_loky_posix",
)  # fmt: skip
"""Parts of a worker's main file or command line."""

_HELPERS: Final = ("from multiprocessing.spawn import", "from multiprocessing.forkserver import")
"""Parts of the command lines of other processes between a worker and its driver."""


def copied_as(file: str) -> str | None:
    """If the file is a worker's copy, its path below the folder of copies, as in `shop/store.py`."""
    found = re.search(_COPY, file) if any(mark in file for mark in _COPY_MARKS) else None
    return None if found is None else found[1]


def original_of(relative: str, project: str) -> str | None:
    """The real path of the driver's own file for a copy, if it is on this machine."""
    for folder in (project, *sys.path, f"{project}/src"):
        path = os.path.join(project, folder, relative)
        if os.path.isfile(path) and copied_as(path) is None and not is_installed(path):
            return os.path.realpath(path)
    return None


def drivers_project(main: str) -> str | None:
    """The project of the program that has started this worker, whose main file is `main`. None if this is no worker,
    or was started by a shell or an installed program.
    """
    process = find(os.getppid()) if any(part in main for part in _WORKERS) else None
    while process is not None:
        arguments = script_arguments(process.words)
        if arguments is not None and not any(part in " ".join(arguments[:3]) for part in _WORKERS + _HELPERS):
            return _project_of_command(arguments, os.path.realpath(f"/proc/{process.pid}/cwd"))
        process = find(process.parent)
    return None


def _project_of_command(arguments: list[str], folder: str) -> str | None:
    """The project of an interpreter that was started with these arguments in that folder."""
    if (
        not arguments
        or arguments[0] in {"-", "-c"}
        or any(name in " ".join(arguments[:2]) for name in ("ipykernel", "ipython"))
    ):
        return project_of_folder(folder)
    if arguments[0] == "-m":
        path = os.path.join(folder, *arguments[1].split("."))
        file = f"{path}/__main__.py" if os.path.isdir(path) else f"{path}.py"
    else:
        file = os.path.join(folder, arguments[0])
    is_own = os.path.isfile(file) and not is_installed(file) and copied_as(file) is None
    return project_of(os.path.realpath(file)) if is_own else None
