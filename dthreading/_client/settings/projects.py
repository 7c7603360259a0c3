# SPDX-License-Identifier: Apache-2.0
"""Finds a program's project, and from that the default namespaces: which programs share an object without any settings.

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

So a namespace is a project's folder, or a file; or `PROJECT: FILE`, if the file does not determine the project. Neither
the working folder nor the way in which a file was started or imported changes that file's project.
"""

import os
import re
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any, Final, NamedTuple

from dthreading._client.settings import runner_detection
from dthreading._client.settings.runner_detection import script_arguments
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import attributes, file_of, of_run, readable
from dthreading._system.modules.project_root import (
    PACKAGE_FOLDER,
    above_packages,
    is_installed,
    project_of,
    project_of_folder,
    real_path,
)
from dthreading._system.os_calls import urandom
from dthreading._system.processes import SPAWNED, find
from dthreading._system.start_directory import SCRIPT, STARTED_IN
from dthreading.wire.limits import NAME_BYTES_MAX

# --- Workers of Dask, Ray, Spark and joblib

_COPY_MARKS: Final = ("/dask-", "/runtime_resources/", "/userFiles-")
"""The path of every copy contains one of these. Testing for them first spares most programs compiling the pattern."""

_COPY_PATTERN: Final = (
    r"/(?:dask-(?:scratch|worker)-space[^/]*/(?:worker|scheduler)-[^/]+"  # upload_file
    r"|runtime_resources/(?:working_dir|py_modules)_files/[^/]+"  # Ray's runtime_env
    r"|userFiles-[^/]+)"  # Spark's addPyFile
    r"/(?:[^/]+\.(?:zip|egg|pyz)/)?(?P<relative>.+)"
)
"""Matches a framework's folder of copies, an optional archive in it, and the module's path below them."""

_WORKERS: Final = (
    "/ray/_private/workers/", "/pyspark/daemon.py", "/pyspark/worker.py", "pyspark.daemon", "pyspark.worker",
    "/distributed/cli/", "distributed.cli.", "/bin/dask", "/dask/__main__.py", "-m dask ", "popen_loky_posix",
    "popen_loky_win32", "/Scripts/dask",
)  # fmt: skip
"""Parts of a worker's main file or command line."""


def copied_as(file: str) -> str | None:
    """Returns the path of a worker's copy of a file below the folder of copies, as in `shop/store.py`; else None."""
    file = _with_slashes(file)
    if not any(mark in file for mark in _COPY_MARKS):
        return None
    match = re.search(_COPY_PATTERN, file)
    if match is None:
        return None
    return match["relative"]


def original_of(relative: str, project: str) -> str | None:
    """The real path of the driver's file for which `copied_as` gave `relative`; None if it is not on this machine."""
    for folder in (project, *sys.path, f"{project}/src"):
        path = os.path.join(project, folder, relative)  # `project` is the base only if `folder` is relative
        if _is_original_file(path):
            return real_path(path)
    return None


def drivers_project(main: str) -> str | None:
    """Returns the project of the program that has started this worker, whose main file is `main`.

    None if this process is no worker, or was started by a shell or an installed program.

    A *driver* is the user's program that starts workers of Dask, Ray, Spark or joblib. They run its code and should
    share its objects, but nothing in a worker names the driver's project: its main module is installed, and it may have
    its own copy of each module. The driver need not have imported dthreading when it starts its workers, so it cannot
    pass the project on. Instead, a worker looks for the driver among its ancestor processes.
    """
    if not any(part in _with_slashes(main) for part in _WORKERS):
        return None
    process = find(os.getppid())
    while process is not None:
        arguments = script_arguments(process.command_line)
        if arguments is not None and not _is_worker_or_helper(arguments):
            return _project_of_command(arguments, real_path(process.folder))
        process = find(process.parent)
    return None


def _is_worker_or_helper(arguments: list[str]) -> bool:
    # Only `-m MODULE SUBCOMMAND` or the like is searched: the later arguments of a driver may contain anything.
    command = _with_slashes(" ".join(arguments[:3]))
    return any(part in command for part in _WORKERS + SPAWNED)


def _with_slashes(path: str) -> str:
    return path.replace(os.sep, "/")


def _project_of_command(arguments: list[str], folder: str) -> str | None:
    """Returns the project of an interpreter that was started with these arguments in that folder.

    None if its script or module is not a file of the user's, such as an installed program.
    """
    if _has_no_script(arguments):
        return project_of_folder(folder)
    match arguments:
        case ["-m", module, *_]:
            path = os.path.join(folder, *module.split("."))
            file = f"{path}/__main__.py" if os.path.isdir(path) else f"{path}.py"
        case _:
            file = os.path.join(folder, arguments[0])
    if not _is_original_file(file):
        return None
    return project_of(real_path(file))


def _has_no_script(arguments: list[str]) -> bool:
    """Returns whether the interpreter runs code that is typed in, piped in, or given on its command line."""
    if not arguments or arguments[0] in {"-", "-c"}:
        return True
    program = " ".join(arguments[:2])  # a script, or `-m MODULE`
    return "ipykernel" in program or "ipython" in program


def _is_original_file(path: str) -> bool:
    """Returns whether `path` is an existing file of the user's, and neither installed nor a worker's copy."""
    return os.path.isfile(path) and copied_as(path) is None and not is_installed(path)


# --- The project of the running program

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
    """Returns the folder of the running program's project, which owns the objects of installed or interactive code.

    That is normally the project of the main script. If the script is an installed launcher, such as gunicorn, it is the
    project of the module that the launcher runs.
    """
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
    """Returns the project of this worker's driver, or else that of the program's first file that is the user's own."""
    if project := drivers_project(main):
        return project
    for path in _candidate_files(main):
        file = os.path.join(STARTED_IN, path)
        if is_users_file(file) and copied_as(file) is None:
            return project_of(real_path(file))
    return None


def is_users_file(file: str) -> bool:
    """Returns whether the file is neither installed nor part of dthreading, which may run from a clone."""
    return not is_installed(file) and not file.startswith(_PACKAGE_PREFIX)


def project_at(folder: str) -> str:
    """Returns the project of an interpreter that was started in that folder."""
    return project_of_folder(real_path(folder))


def _candidate_files(main: str) -> Iterator[str]:
    """Yields the program's files, first those that are most certainly its own.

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
    """Returns the files of the imported modules that are not installed, by name."""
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
    """Yields the words that may name the module which the installed script `main` runs."""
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


# --- The namespaces of a module

TYPED_CODE_FILES: Final = ("<stdin", "<python-input-")
"""The file names of code that is typed after `python -i program.py`, which runs in that program's globals."""

DIGEST_DIGITS: Final = 32
"""The length of the digest in a shortened namespace. Stored objects depend on it."""


class _Origin(NamedTuple):
    """The file and the name of a module."""

    file: str
    """The module's real path, or another text that identifies it."""
    module: str
    """The module's import name, however it was started; "" for interactive code."""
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
        runner_detection.detect_unittest()
        if file is None:  # a random name, so that no other interpreter shares the unnamed objects
            origin = _Origin(f"typed in {urandom(8).hex()}", module="", is_own=False)
        else:
            origin = _origin_of(os.path.join(STARTED_IN, file))
        self.file = origin.file
        self.module = origin.module
        self._is_own = origin.is_own
        self._project = project_of(origin.file) if origin.is_own else None
        """The project, or None until it is known. A file that is not the user's own gets the program's at its first
        use.
        """

    def namespace(self, *, named: bool) -> str:
        """Returns the namespace of the named, or the unnamed, objects that this module makes."""
        if self._project is None:
            self._project = program()  # at first use, when it is known which program runs
        test_run = runner_detection.current()
        project = of_run(self._project, test_run) if test_run else self._project
        if named:
            return _within_limit(project)
        if self._is_own and not test_run:
            return _within_limit(self.file)
        return _within_limit(f"{project}: {self.file}")


def _origin_of(file: str) -> _Origin:
    """Returns the origin of a module that has a file. A copy that was made for a worker stands for its original."""
    path = real_path(file)
    relative = copied_as(path)
    if relative is None:
        is_own = is_users_file(file) and is_users_file(path)  # a symbolic link may lead to or from installed code
        return _Origin(path, _import_name(path), is_own=is_own)
    original = original_of(relative, program())
    if original is None:  # it is not on this machine, but the relative path is the same in all workers
        return _Origin(relative, _import_name(path), is_own=False)
    return _Origin(original, _import_name(original), is_own=True)


def _import_name(path: str) -> str:
    """Returns the dotted name of the module in that file, judged by the packages around it."""
    stem, _ = os.path.splitext(path)
    folder, name = os.path.split(stem)
    package = os.path.relpath(folder, above_packages(folder)).replace(os.sep, ".").strip(".")
    if name == "__init__":
        return readable(package)
    return readable(".".join(part for part in (package, name) if part))


_places: Final[dict[tuple[str | None, object], Place]] = {}
"""The cache of `place_of`, by the file and the name of the module."""


def place_of(module: dict[str, Any], code_file: str) -> Place:
    """Returns the place of the module with these globals. `code_file` is the `co_filename` of the calling code."""
    if code_file[:1] != "<":  # a fast path for code in real files, since constructors call this function
        try:
            return _places[module["__file__"], module["__name__"]]
        except KeyError, TypeError:  # not cached yet, or `__file__` is missing or unhashable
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
    """Returns a namespace for display. A file is shown as its project and its path in there."""
    if not os.path.isfile(namespace):
        return namespace
    project = project_of(namespace)
    return f"{project}: {os.path.relpath(namespace, project)}"


def of_typed(folder: str | None = None) -> str:
    """Returns the namespace of names on a command line: that of an interactive interpreter started in `folder`.

    This also makes that folder's project the project of this process.
    """
    inherit(project_at(folder or STARTED_IN))
    return Place(None).namespace(named=True)
