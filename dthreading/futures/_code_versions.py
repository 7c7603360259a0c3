# SPDX-License-Identifier: Apache-2.0
"""Tells whether the code in a runner is up to date, by checksums of its files. There are two comparisons.

`CodeVersionCheck` compares the file that defines a call's function with the submitter's copy of that file. Bytecode
cannot be compared, since it differs between versions of Python. A file is read once for each import, and as soon after
it as possible, since it may be edited while the process runs.

`ImportedFiles` compares all files that a runner of `dthreading worker` has imported with what is on its disk by now.
"""

import functools
import logging
import os
import socket
import sys
import zlib
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import PathFinder
from importlib.util import cache_from_source
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from dthreading.futures._errors import log_warning


class _CodeVersion(NamedTuple):
    spec: object
    """The module's `__spec__`, which a reload replaces."""
    file: str
    checksum: str
    """The checksum of the file; empty if there is no source to compare."""


_versions: Final[dict[str, _CodeVersion]] = {}

_MAIN_NAMES: Final = frozenset({"__main__", "__mp_main__"})

_STANDARD_LIBRARY: Final = str(Path(logging.__file__).parent.parent) + os.sep


def module_of(function: object) -> str:
    """Returns the name of the module that defines a callable; "" if it has none."""
    try:
        while isinstance(function, functools.partial):
            function = function.func
        module: object = function.__module__
    except Exception:  # noqa: BLE001 - an attribute may run the user's code
        return ""
    return module if isinstance(module, str) else ""


def read_imported() -> None:
    """Reads the files of the program's own modules. Installed modules are many, so each is read at its first call."""
    if imported_files in sys.meta_path:
        imported_files.add_loaded()
    for module in sys.modules.copy().keys() - _versions.keys():
        if "-packages" not in str(_globals_of(module).get("__file__")):
            _version_of(module)


def describe(module: str) -> bytes:
    """Returns this process's version of the module, and its host, for `CodeVersionCheck.compare`."""
    return f"{_version_of(module).checksum} {socket.gethostname()}".encode(errors="replace")


class CodeVersionCheck:
    """Logs one warning for each module and host whose version differs from this process's."""

    def __init__(self) -> None:
        self._warned: set[tuple[str, str]] = set()

    def compare(self, function: object, description: bytes) -> None:
        theirs, _, host = description.decode().partition(" ")
        module = module_of(function)
        ours = _version_of(module)
        differs = theirs and ours.checksum and theirs != ours.checksum
        if not differs or (module, host) in self._warned:
            return
        self._warned.add((module, host))
        if module in _MAIN_NAMES:
            module = getattr(ours.spec, "name", Path(ours.file).stem)
        log_warning(
            "a worker on %s has another version of the module %r than this program, so its results may differ."
            " Give it the same code, and restart it", host, module,
        )  # fmt: skip


class ImportedFiles:
    """The files that this process has imported, each with the content that it had at that time.

    As an entry of `sys.meta_path`, it finds no module, but reads each file just before Python does. Reading the file
    after the call that has imported it would miss an edit that is made while that call runs.
    """

    def __init__(self) -> None:
        self._files: dict[str, tuple[tuple[int, ...], str]] = {}
        """By path, the result of `_stamp` when the content was last compared, and that of `_content` at the import."""
        self._recent: list[str] = []

    def watch(self) -> None:
        """Begins to record imports."""
        sys.meta_path.insert(0, self)
        self.add_loaded()

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> None:
        spec = PathFinder.find_spec(name, path, target) if name.partition(".")[0] != "dthreading" else None
        # A file of the program may have the name of a standard module, as `statistics.py` does.
        if spec and spec.origin and (_belongs_to_program(name) or not spec.origin.startswith(_STANDARD_LIBRARY)):
            self._add(spec.origin)

    def add_loaded(self) -> None:
        """Adds the modules that `find_spec` has not seen, such as those that were loaded by their paths."""
        for module in sys.modules.copy():
            file = _globals_of(module).get("__file__")
            if isinstance(file, str) and module not in _MAIN_NAMES:
                self._add(file)

    def _add(self, file: str) -> None:
        # A relative path would mean another file once a call has changed the working folder.
        if file not in self._files and Path(file).is_absolute() and (stamp := _stamp(file)):
            self._files[file] = stamp, _content(file, stamp)
            self._recent.append(file)

    def accept_deleted(self) -> None:
        """Accepts that a file is gone if it was imported since the last call of this method.

        Some libraries generate a module, import it and delete it. Each new process would then be outdated at once.
        """
        while self._recent:
            file = self._recent.pop()
            if not _stamp(file):
                self._files[file] = (), self._files[file][1]

    def changed(self) -> dict[str, str]:
        """Returns the files that have another content by now, or are gone, each with a digest of its present state.

        It also deletes their cached bytecode. Python would trust that after an edit which has kept the file's size and
        the second of its date, so the next process would run the old code.
        """
        changed = {}
        for file, (former_stamp, imported) in self._files.copy().items():
            if (stamp := _stamp(file)) != former_stamp:
                if stamp and _content(file, stamp) == imported:
                    self._files[file] = stamp, imported  # so that the file is not read again for each batch
                else:
                    changed[file] = repr(stamp)
                    with suppress(OSError):
                        Path(cache_from_source(file)).unlink()
        return changed


imported_files: Final[Any] = ImportedFiles()


def _stamp(file: str) -> tuple[int, ...]:
    """Returns numbers that change whenever the file is written or replaced; none if it is missing."""
    try:
        status = os.stat(file)  # noqa: PTH116 - pathlib would double the time, and there may be thousands of files
    except OSError, ValueError:
        return ()
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino


def _content(file: str, stamp: tuple[int, ...]) -> str:
    """Returns a checksum of a source file. An extension module may be huge, so its size and date stand for it."""
    return _checksum(file) or repr(stamp[:2])


def _version_of(module: str) -> _CodeVersion:
    """Returns the module's version, which is read again only if the module was reloaded."""
    names = _globals_of(module)
    spec = names.get("__spec__")
    if module not in _versions or _versions[module].spec is not spec:
        file = str(names.get("__file__", ""))
        _versions[module] = _CodeVersion(spec, file, _checksum(file))
    return _versions[module]


def _belongs_to_program(module: str) -> bool:
    """Returns False for the standard library and dthreading, whose versions may differ between machines."""
    package = str(module).partition(".")[0]
    return package != "dthreading" and package not in sys.stdlib_module_names


def _globals_of(module: str) -> dict[str, Any]:
    """Returns the variables of one of the program's modules, and an empty dictionary for any other."""
    loaded = sys.modules.get(module)
    if not _belongs_to_program(module) or not issubclass(type(loaded), ModuleType):
        return {}
    names: dict[str, Any] = object.__getattribute__(loaded, "__dict__")  # `vars` would load a lazy module
    return names


def _checksum(file: str) -> str:
    if file.endswith(".py"):
        with suppress(OSError):
            return str(zlib.crc32(Path(file).read_bytes().replace(b"\r\n", b"\n")))
    return ""
