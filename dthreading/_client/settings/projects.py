# SPDX-License-Identifier: Apache-2.0
"""The default namespaces: which programs share an object when nothing is configured.

**An unnamed object belongs to the file that makes it, a named one to that file's project.** The processes that import
the file share the first, the programs of the project the second.

- A file's *project* is the nearest folder above it with a `pyproject.toml`, a `setup.py` or a repository; where there
  is none, the nearest with a `manage.py` or `requirements.txt`; else the folder above its packages.
- What installed code makes belongs to the project that uses it.
- A worker of Dask, Ray, Spark or joblib belongs to its driver's project, and so do the modules copied for it.
- What was typed in has no file. Unnamed, it is that interpreter's own; named, it belongs to the project of the folder
  that the interpreter was started in.
- A test run is a project of its own.

So a namespace is a project's folder, or a file; or `PROJECT: FILE`, where the file alone does not say whose it is.
Neither the working folder nor the way in which a file was started or imported changes anything.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any, Final

from dthreading._client.settings import runner_process, workers
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import file_of, of_run, readable
from dthreading._system.modules.project_root import (
    PACKAGE_FOLDER,
    above_packages,
    is_installed,
    project_of,
    project_of_folder,
)
from dthreading._system.start_directory import SCRIPT, STARTED_IN
from dthreading.wire.limits import NAME_BYTES_MAX

__all__ = ["Place", "inherit", "of_typed", "place_of", "program", "shown"]

TYPED: Final = ("<stdin>", "<python-input-")
"""The file names of code that is typed after `python -i program.py`, which runs in that program's globals."""

_OURS: Final = PACKAGE_FOLDER + os.sep


class Place:
    """Where a module's source is. Looked up when it makes its first object, since its folder may be moved later."""

    __slots__ = ("_is_own", "_project", "file", "module")

    def __init__(self, file: str | None) -> None:
        runner_process.notice()
        self._is_own = False
        """Whether the file is the user's own, so that its path determines the project."""
        self._project = ""
        if file is None:
            self.file = f"typed in {os.urandom(8).hex()}"
            self.module = ""
            return
        file = os.path.join(STARTED_IN, file)
        self.file = os.path.realpath(file)
        """Its real path; for a worker's copy that of the original, or else its path among the copies."""
        path = self.file
        if (relative := workers.copied_as(path)) is not None:
            original = workers.original_of(relative, program())
            self.file, path = original or relative, original or path
            if original is not None:
                self._is_own = True
                self._project = project_of(original)
        elif _is_users(file) and _is_users(self.file):
            self._is_own = True
            self._project = project_of(self.file)
        folder, name = os.path.split(os.path.splitext(path)[0])
        below = os.path.relpath(folder, above_packages(folder)).replace(os.sep, ".").strip(".")
        self.module = readable(".".join(filter(None, (below, "" if name == "__init__" else name))))
        """The module's import name, however it was started; "" for what was typed in."""

    def namespace(self, *, named: bool) -> str:
        """The namespace of the named, or the unnamed, objects that this module makes."""
        if not self._project:
            self._project = program()  # at first use, when it is known which program runs
        run = runner_process.current()
        project = of_run(self._project, run) if run else self._project
        if named:
            return _within_limit(project)
        return _within_limit(self.file if self._is_own and not run else f"{project}: {self.file}")


def _is_users(file: str) -> bool:
    """Whether the file is neither installed nor ours, which may run from a clone."""
    return not is_installed(file) and not file.startswith(_OURS)


_places: Final[dict[tuple[str | None, Any], Place]] = {}


def place_of(module: dict[str, Any], text: str) -> Place:
    """The place of the module with these globals. `text` is the `co_filename` of the calling code."""
    if text[:1] != "<":
        try:
            return _places[module["__file__"], module["__name__"]]
        except (KeyError, TypeError):  # not cached yet, or `__file__` is missing or unhashable
            pass
    file = None if text.startswith(TYPED) else file_of(module)
    key = file, module.get("__name__")
    place = _places.get(key)
    return place if place is not None else _places.setdefault(key, Place(file))


def _within_limit(namespace: str) -> str:
    """`namespace` in a form that can be sent: paths may be longer than the limit on names."""
    encoded = readable(namespace).encode()
    if len(encoded) <= NAME_BYTES_MAX:
        return encoded.decode()
    with loading():
        import hashlib  # noqa: PLC0415 - brings OpenSSL, which takes milliseconds, for the longest paths alone
    digest = hashlib.sha256(encoded).hexdigest()[:32]
    return f"{digest}...{encoded[len(digest) + 3 - NAME_BYTES_MAX :].decode(errors='ignore')}"


def shown(namespace: str) -> str:
    """A namespace for display: a file is shown as its project and its path in there."""
    if not os.path.isfile(namespace):
        return namespace
    project = project_of(namespace)
    return f"{project}: {os.path.relpath(namespace, project)}"


# --- the program ---------------------------------------------------------------------------------------------------

_inherited: Final[list[str]] = []
"""The parent's program, in a child of `multiprocessing`."""
_known: Final[list[str]] = []
"""Else this process's own, once one of its files has shown it."""


def inherit(parents: str) -> None:
    """Makes this process belong to its parent's program."""
    _inherited[:] = [parents]


def program() -> str:
    """The project of the running program, which owns the objects that installed or typed-in code makes."""
    if _inherited:
        return _inherited[0]
    if not _known:
        main = file_of(getattr(sys.modules.get("__main__"), "__dict__", {}))
        if main is None:
            return _started_in()
        project = workers.drivers_project(main) or next(map(project_of, _own_files(main)), None)
        if project is None:
            return sys.prefix  # all of it is installed so far: the programs of one environment are one project
        _known.append(project)
    return _known[0]


def _own_files(main: str) -> Iterator[str]:
    """The real paths of the program's files that are the user's own."""
    for path in _running(main):
        file = os.path.join(STARTED_IN, path)
        if _is_users(file) and workers.copied_as(file) is None:
            yield os.path.realpath(file)


def of_typed(folder: str | None = None) -> str:
    """The namespace of names given on a command line: the same as in an interpreter started in that folder."""
    inherit(_started_in(folder or STARTED_IN))
    return Place(None).namespace(named=True)


def _started_in(folder: str = STARTED_IN) -> str:
    return project_of_folder(os.path.realpath(folder))


def _running(main: str) -> Iterator[str]:
    """The program's files: the main script, the script that a launcher was given, then the modules in import order."""
    yield main
    for script in (SCRIPT, *getattr(sys, "argv", ())[:1]):  # the launcher itself may have imported dthreading
        if os.path.isfile(os.path.join(STARTED_IN, script)):
            yield script
    modules: list[tuple[str, Any]] = list(sys.modules.items())  # not all are modules
    for name, module in modules:
        # Not by getattr: modules that are loaded lazily would be loaded.
        file = object.__getattribute__(module, "__dict__").get("__file__") if isinstance(module, ModuleType) else None
        # "sitecustomize" and gunicorn's "__config__" belong to the machine, not to the program.
        if isinstance(file, str) and not name.startswith("__") and not name.endswith("customize"):
            yield file
