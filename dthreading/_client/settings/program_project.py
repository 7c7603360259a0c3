# SPDX-License-Identifier: Apache-2.0
"""Finds the project of the running program, which owns the objects that installed or interactive code makes.

That is normally the project of the main script. If the script is an installed launcher, such as gunicorn, it is the
project of the module that the launcher runs. `projects` has the other rules.
"""

# ruff: noqa: PTH113, PTH118 - pathlib takes longer than all that is imported here

import os
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Final

from dthreading._client.settings import workers
from dthreading._system.modules.dotted_names import attributes
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import file_of
from dthreading._system.modules.project_root import (
    PACKAGE_FOLDER,
    is_installed,
    project_of,
    project_of_folder,
)
from dthreading._system.real_paths import real_path
from dthreading._system.start_directory import SCRIPT, STARTED_IN

__all__ = ["inherit", "is_users_file", "program", "project_at"]

_PACKAGE_PREFIX: Final = PACKAGE_FOLDER + os.sep

_inherited: str | None = None
"""The argument of `inherit`, which overrides the process's own project."""
_found: Final[list[str]] = []
"""The process's own project, once it is final. A list, so that threads which race to append all use the first."""


def inherit(project: str | None) -> None:
    """Sets the result of `program`, as for a child of `multiprocessing`, which belongs to its parent's project."""
    global _inherited  # noqa: PLW0603 - a fact of the process
    _inherited = project


def program() -> str:
    """The folder of the running program's project."""
    if _inherited is not None:
        return _inherited
    if not _found:
        # While a child of `multiprocessing` is importing the script, that module has only the second name.
        main = _file_of_module("__main__") or _file_of_module("__mp_main__")
        if main is None:  # interactive code
            return project_at(STARTED_IN)
        project = _find_program(main)
        if project is None:
            # Only installed code has run so far, so the environment serves as the project. This is not cached, since a
            # module of the user's may still be imported.
            return sys.prefix
        _found.append(project)
    return _found[0]


def _file_of_module(name: str) -> str | None:
    return file_of(getattr(sys.modules.get(name), "__dict__", {}))


def _find_program(main: str) -> str | None:
    """The project of this worker's driver, or else that of the program's first file that is the user's own."""
    if project := workers.drivers_project(main):
        return project
    for path in _candidate_files(main):
        file = os.path.join(STARTED_IN, path)
        if is_users_file(file) and workers.copied_as(file) is None:
            return project_of(real_path(file))
    return None


def is_users_file(file: str) -> bool:
    """Whether the file is neither installed nor part of dthreading, which may run from a clone."""
    return not is_installed(file) and not file.startswith(_PACKAGE_PREFIX)


def project_at(folder: str) -> str:
    """The project of an interpreter that was started in that folder."""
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
        project = project_at(os.path.join(STARTED_IN, folder))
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
        if is_users_file(path):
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
