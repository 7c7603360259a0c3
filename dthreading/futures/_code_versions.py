# SPDX-License-Identifier: Apache-2.0
"""Tells whether a worker has the submitter's code, by a checksum of the file that defines a call's function.

Bytecode cannot be compared, since it differs between versions of Python. A file is read once for each import, and as
soon after it as possible, since it may be edited while the process runs.
"""

import functools
import logging
import socket
import sys
import zlib
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

from dthreading._system.signal_masks import programs_signals


class _CodeVersion(NamedTuple):
    spec: object
    """The module's `__spec__`, which a reload replaces."""
    file: str
    checksum: str
    """Empty if there is no source to compare."""


_versions: Final[dict[str, _CodeVersion]] = {}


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
    """Reads the files of the program's modules. Installed modules are many, and each is read at its first call."""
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
        if module in {"__main__", "__mp_main__"}:
            module = getattr(ours.spec, "name", Path(ours.file).stem)
        with programs_signals():
            logging.getLogger("dthreading").warning(
                "a worker on %s has another version of the module %r than this program, so its results may differ."
                " Give it the same code, and restart it", host, module,
            )  # fmt: skip


def _version_of(module: str) -> _CodeVersion:
    names = _globals_of(module)
    spec = names.get("__spec__")
    if module not in _versions or _versions[module].spec is not spec:
        file = str(names.get("__file__", ""))
        _versions[module] = _CodeVersion(spec, file, _checksum(file))
    return _versions[module]


def _globals_of(module: str) -> dict[str, Any]:
    """Empty for the standard library and dthreading, whose versions may differ between machines."""
    package = str(module).partition(".")[0]
    loaded = sys.modules.get(module)
    if package == "dthreading" or package in sys.stdlib_module_names or not issubclass(type(loaded), ModuleType):
        return {}
    names: dict[str, Any] = object.__getattribute__(loaded, "__dict__")  # `vars` would load a lazy module
    return names


def _checksum(file: str) -> str:
    if file.endswith(".py"):
        with suppress(OSError):
            return str(zlib.crc32(Path(file).read_bytes().replace(b"\r\n", b"\n")))
    return ""
