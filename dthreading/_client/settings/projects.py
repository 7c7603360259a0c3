# SPDX-License-Identifier: Apache-2.0
"""The default namespaces: which programs share an object when nothing is configured.

**An unnamed object belongs to the file that makes it, a named one to that file's project.** So an unnamed object is
shared by the processes that import the file, and a named one by all programs of the project.

- A file's *project* is the nearest folder above it with a `pyproject.toml`, a `setup.py` or a repository; where there
  is none, the nearest with a `manage.py` or `requirements.txt`; else the folder above its packages.
- Objects of installed code belong to the project that uses it: that of the main script, or of the module that an
  installed launcher runs.
- A worker of Dask, Ray, Spark or joblib belongs to its driver's project, and so do the modules copied for it.
- Interactive code has no file. Its unnamed objects belong to that one interpreter, and its named objects to the project
  of the folder in which the interpreter was started.
- A test run is a project of its own.

So a namespace is a project's folder, or a file; or `PROJECT: FILE`, if the file does not determine the project.
Neither the working folder nor the way in which a file was started or imported changes that file's project.
"""

import os
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any, Final, NamedTuple

from dthreading._client.settings import runner_process, workers
from dthreading._system.modules.dotted_names import attributes
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import file_of, of_run, readable
from dthreading._system.modules.project_root import (
    PACKAGE_FOLDER,
    above_packages,
    is_installed,
    project_of,
    project_of_folder,
)
from dthreading._system.real_paths import real_path
from dthreading._system.start_directory import SCRIPT, STARTED_IN
from dthreading.wire.limits import NAME_BYTES_MAX

__all__ = ["Place", "inherit", "of_typed", "place_of", "program", "shown"]

TYPED_CODE_FILES: Final = ("<stdin>", "<python-input-")
"""The file names of code that is typed after `python -i program.py`, which runs in that program's globals."""

DIGEST_DIGITS: Final = 32
"""The length of the digest in a shortened namespace. Stored objects depend on it."""

_PACKAGE_PREFIX: Final = PACKAGE_FOLDER + os.sep


class _Origin(NamedTuple):
    """Where a module comes from."""

    file: str
    """Its real path, or another text that identifies it."""
    module: str
    """Its import name, however it was started; "" for interactive code."""
    is_own: bool
    """Whether the file is the user's own, so that its path determines the project."""


class Place:
    """The file and project of a module.

    A place is determined when the module makes its first object, since its folder may be moved later.

    Args:
        file: the module's `__file__`; None for interactive code.

    """

    __slots__ = ("_is_own", "_project", "file", "module")

    def __init__(self, file: str | None) -> None:
        runner_process.detect_unittest()
        if file is None:  # a random name, so that no other interpreter shares the unnamed objects
            origin = _Origin(f"typed in {os.urandom(8).hex()}", module="", is_own=False)
        else:
            origin = _origin_of(os.path.join(STARTED_IN, file))
        self.file = origin.file
        self.module = origin.module
        self._is_own = origin.is_own
        self._project = project_of(origin.file) if origin.is_own else None
        """None while it is undetermined: a file that is not the user's own gets the program's project at first use."""

    def namespace(self, *, named: bool) -> str:
        """The namespace of the named, or the unnamed, objects that this module makes."""
        if self._project is None:
            self._project = program()  # at first use, when it is known which program runs
        test_run = runner_process.current()
        project = of_run(self._project, test_run) if test_run else self._project
        if named:
            return _within_limit(project)
        if self._is_own and not test_run:
            return _within_limit(self.file)
        return _within_limit(f"{project}: {self.file}")


def _origin_of(file: str) -> _Origin:
    """The origin of a module that has a file. A copy that was made for a worker stands for its original."""
    path = real_path(file)
    relative = workers.copied_as(path)
    if relative is None:
        is_own = _is_users_file(file) and _is_users_file(path)  # a symbolic link may lead to or from installed code
        return _Origin(path, _import_name(path), is_own=is_own)
    original = workers.original_of(relative, program())
    if original is None:  # it is not on this machine, but the relative path is the same in all workers
        return _Origin(relative, _import_name(path), is_own=False)
    return _Origin(original, _import_name(original), is_own=True)


def _import_name(path: str) -> str:
    """The dotted name of the module in that file, judged by the packages around it."""
    stem, _ = os.path.splitext(path)
    folder, name = os.path.split(stem)
    package = os.path.relpath(folder, above_packages(folder)).replace(os.sep, ".").strip(".")
    if name == "__init__":
        return readable(package)
    return readable(".".join(part for part in (package, name) if part))


def _is_users_file(file: str) -> bool:
    """Whether the file is neither installed nor part of dthreading, which may run from a clone."""
    return not is_installed(file) and not file.startswith(_PACKAGE_PREFIX)


_places: Final[dict[tuple[str | None, object], Place]] = {}
"""The cache of `place_of`, by the file and the name of the module."""


def place_of(module: dict[str, Any], code_file: str) -> Place:
    """The place of the module with these globals. `code_file` is the `co_filename` of the calling code."""
    if code_file[:1] != "<":  # a fast path for code in real files, since constructors call this function
        try:
            return _places[module["__file__"], module["__name__"]]
        except (KeyError, TypeError):  # not cached yet, or `__file__` is missing or unhashable
            pass
    file = None if code_file.startswith(TYPED_CODE_FILES) else file_of(module)
    key = file, module.get("__name__")
    place = _places.get(key)
    if place is None:
        place = _places.setdefault(key, Place(file))
    return place


def _within_limit(namespace: str) -> str:
    """Returns `namespace` in a form that can be sent. One that is too long is shortened to its digest and its end."""
    encoded = readable(namespace).encode()
    if len(encoded) <= NAME_BYTES_MAX:
        return encoded.decode()
    with loading():
        import hashlib  # noqa: PLC0415 - rarely needed, and loading OpenSSL takes milliseconds
    prefix = hashlib.sha256(encoded).hexdigest()[:DIGEST_DIGITS] + "..."
    room = NAME_BYTES_MAX - len(prefix)
    return prefix + encoded[-room:].decode(errors="ignore")


def shown(namespace: str) -> str:
    """A namespace for display: a file is shown as its project and its path in there."""
    if not os.path.isfile(namespace):
        return namespace
    project = project_of(namespace)
    return f"{project}: {os.path.relpath(namespace, project)}"


# --- the program ---

_inherited: Final[list[str]] = []
"""Holds the argument of `inherit`, which overrides the process's own project. Empty if there was no such call."""
_cached: Final[list[str]] = []
"""Holds the result of `program` once it is final. If threads race to append it, all use the first element."""


def inherit(project: str) -> None:
    """Sets the result of `program`, as for a child of `multiprocessing`, which belongs to its parent's project."""
    _inherited[:] = [project]


def program() -> str:
    """The project of the running program, which owns the objects that installed or typed-in code makes."""
    if _inherited:
        return _inherited[0]
    if not _cached:
        main = file_of(getattr(sys.modules.get("__main__"), "__dict__", {}))
        if main is None:  # interactive code
            return _project_at(STARTED_IN)
        project = _find_program(main)
        if project is None:
            # Only installed code has run so far, so the environment serves as the project. This is not cached, since a
            # module of the user's may still be imported.
            return sys.prefix
        _cached.append(project)
    return _cached[0]


def _find_program(main: str) -> str | None:
    """The project of this worker's driver, or else that of the program's first file that is the user's own."""
    if project := workers.drivers_project(main):
        return project
    for path in _candidate_files(main):
        file = os.path.join(STARTED_IN, path)
        if _is_users_file(file) and workers.copied_as(file) is None:
            return project_of(real_path(file))
    return None


def of_typed(folder: str | None = None) -> str:
    """Returns the namespace of names on a command line: that of an interactive interpreter started in `folder`.

    This also makes that folder's project the project of this process.
    """
    inherit(_project_at(folder or STARTED_IN))
    return Place(None).namespace(named=True)


def _project_at(folder: str) -> str:
    return project_of_folder(real_path(folder))


def _candidate_files(main: str) -> Iterator[str]:
    """The program's files, first those that are most certainly its own.

    A library that was installed with `pip install -e` looks like the user's own code. The order of `sys.modules` does
    not tell the two apart: a module moves to the end when its import is complete, behind the libraries that it uses.
    """
    yield main
    for script in (SCRIPT, *getattr(sys, "argv", ())[:1]):  # the launcher itself may have imported dthreading
        if os.path.isfile(os.path.join(STARTED_IN, script)):
            yield script
    files = _users_modules()
    if not files:
        return
    for name in _launched_names(main):
        if name in files:
            yield files[name]
    for folder in (*sys.path[:1], STARTED_IN):  # a launcher puts the application's folder first
        project = _project_at(os.path.join(STARTED_IN, folder))
        yield from (file for file in files.values() if project_of(real_path(file)) == project)
    yield from files.values()


def _users_modules() -> dict[str, str]:
    """The files of the imported modules that are not installed, by name."""
    files = {}
    modules: list[tuple[str, object]] = list(sys.modules.items())  # not all are modules
    for name, module in modules:
        # "sitecustomize" and gunicorn's "__config__" belong to the machine, not to the program.
        is_configuration = name.startswith("__") or name.endswith("customize")
        if is_configuration or not isinstance(module, ModuleType):
            continue
        file = attributes(module).get("__file__")
        if not isinstance(file, str):
            continue
        path = os.path.join(STARTED_IN, file)
        if _is_users_file(path):
            files[name] = path
    return files


def _launched_names(main: str) -> Iterator[str]:
    """The words that may name the module which the installed script `main` runs."""
    with loading():
        import linecache  # noqa: PLC0415 - few programs get here

        lines = linecache.getlines(main, vars(sys.modules["__main__"]))
    for line in lines:
        match line.split():
            case "from", entry_point, "import", _:  # as pip writes a project's commands
                yield entry_point
    for argument in getattr(sys, "argv", ())[1:]:  # such as shop.wsgi:application, or --app=shop
        before_attribute, _, _ = str(argument).partition(":")
        _, _, name = before_attribute.rpartition("=")
        yield name
    yield os.environ.get("DJANGO_SETTINGS_MODULE", "")
