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
from typing import Any, Final, NamedTuple

from dthreading._client.settings import runner_process, workers
from dthreading._client.settings.program_project import inherit, is_users_file, program, project_at
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import file_of, of_run, readable
from dthreading._system.modules.project_root import (
    above_packages,
    project_of,
)
from dthreading._system.os_calls import urandom
from dthreading._system.real_paths import real_path
from dthreading._system.start_directory import STARTED_IN
from dthreading.wire.limits import NAME_BYTES_MAX

__all__ = ["Place", "inherit", "of_typed", "place_of", "program", "shown"]

TYPED_CODE_FILES: Final = ("<stdin", "<python-input-")
"""The file names of code that is typed after `python -i program.py`, which runs in that program's globals."""

DIGEST_DIGITS: Final = 32
"""The length of the digest in a shortened namespace. Stored objects depend on it."""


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
            origin = _Origin(f"typed in {urandom(8).hex()}", module="", is_own=False)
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
        is_own = is_users_file(file) and is_users_file(path)  # a symbolic link may lead to or from installed code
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


_places: Final[dict[tuple[str | None, object], Place]] = {}
"""The cache of `place_of`, by the file and the name of the module."""


def place_of(module: dict[str, Any], code_file: str) -> Place:
    """The place of the module with these globals. `code_file` is the `co_filename` of the calling code."""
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
    """A namespace for display: a file is shown as its project and its path in there."""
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
