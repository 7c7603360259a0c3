# SPDX-License-Identifier: Apache-2.0
"""Builds the archive that is copied to a host: the code that runs here, and the libraries that it needs.

Hosts need no package index. Libraries are copied as they are installed here; for a host with another Python, processor
or C library, pip fetches the same versions on this machine.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.util
import io
import re
import sys
import tempfile
import zipfile
from collections.abc import Iterable, Iterator
from importlib import metadata
from pathlib import Path
from typing import Final, NamedTuple

from replicas import __version__
from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.survey import platform_tags
from replicas.installing.steps import output_of, run_locally

__all__ = ["Bundle", "archive", "libraries_for", "version"]

PACKAGES: Final = ("dthreading", "replicas")
LIBRARIES: Final = ("msgpack", "cryptography", "dnspython")
LIBRARY_BY_OPTION: Final = {"metrics": "prometheus_client", "route53": "boto3"}

GLIBC_MINOR_MIN: Final = 17
"""No wheel that we need is built for an older glibc."""


class Bundle(NamedTuple):
    """The contents of an archive, and the platform that it is for."""

    modules: tuple[str, ...]
    libraries: tuple[str, ...]
    python_version: str
    abi: str
    machine: str
    glibc: str

    @property
    def name(self) -> str:
        """A name that changes whenever the contents do."""
        about = (version(), _digest(self.modules), _pinned(self.libraries), self.abi, self.machine)
        return f"dthreading-{hashlib.sha256(repr(about).encode()).hexdigest()[:12]}"


def version() -> str:
    """The version of the code that runs here, with a digest: the number alone does not tell two checkouts apart."""
    return f"{__version__}+{_digest(PACKAGES)}"


def libraries_for(options: Iterable[str]) -> tuple[str, ...]:
    """The libraries that a replica with these options needs."""
    return (*LIBRARIES, *(library for option, library in LIBRARY_BY_OPTION.items() if option in options))


@functools.cache
def archive(bundle: Bundle) -> bytes:
    """A zip file of all that belongs on Python's path.

    Raises:
        BadOptions: a module or library is not available.

    """
    made = io.BytesIO()
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(made, "w", zipfile.ZIP_DEFLATED) as zipped:
        libraries = (_matches_this_machine(bundle) and _installed(bundle.libraries)) or _fetched(bundle, Path(folder))
        for name, path in (libraries | _sources((*PACKAGES, *bundle.modules))).items():
            zipped.writestr(name, path.read_bytes(), compresslevel=1)
    return made.getvalue()


@functools.cache
def _digest(modules: tuple[str, ...]) -> str:
    files = [(name, hashlib.sha256(path.read_bytes()).digest()) for name, path in sorted(_sources(modules).items())]
    return hashlib.sha256(repr(files).encode()).hexdigest()[:8]


def _sources(modules: tuple[str, ...]) -> dict[str, Path]:
    files: dict[str, Path] = {}
    for module in modules:
        spec = importlib.util.find_spec(module) if module.isidentifier() else None
        if spec is None or not (spec.has_location or spec.submodule_search_locations):
            raise BadOptions(f"`modules` names {module!r}, which is no top-level module on this machine's PYTHONPATH")
        for path in map(Path, spec.submodule_search_locations or [str(spec.origin)]):
            files |= dict(_files_below(path, path.parent))
    return files


def _files_below(top: Path, base: Path) -> Iterator[tuple[str, Path]]:
    for path in (top, *top.rglob("*")):
        name = path.relative_to(base)
        if path.is_file() and not any(part == "__pycache__" or part.startswith(".") for part in name.parts):
            yield name.as_posix(), path


def _matches_this_machine(bundle: Bundle) -> bool:
    abi, machine, glibc = platform_tags()
    return (abi, machine) == (bundle.abi, bundle.machine) and 0 < _minor(glibc) <= _minor(bundle.glibc)


def _minor(glibc: str) -> int:
    return int(glibc.split(".")[1]) if glibc else 0


def _installed(libraries: tuple[str, ...]) -> dict[str, Path]:
    """The files of these libraries and their dependencies; empty unless all can be copied."""
    files: dict[str, Path] = {}
    pending, seen = list(libraries), set(libraries)
    while pending:
        try:
            found = metadata.distribution(name := pending.pop())
        except metadata.PackageNotFoundError:
            if name in libraries:
                return {}
            continue  # a dependency for other platforms
        # Packages from conda or the system depend on files outside of them.
        if not found.files or (found.read_text("INSTALLER") or "").strip() not in {"pip", "uv"}:
            return {}
        files |= {str(file): Path(file.locate()) for file in found.files if not {"..", "__pycache__"} & {*file.parts}}
        needed = {
            re.split(r"[^\w.-]", line)[0] for line in found.requires or () if "extra" not in line.partition(";")[2]
        }
        pending += needed - seen
        seen |= needed
    return files


def _pinned(libraries: tuple[str, ...]) -> list[str]:
    pins = []
    for name in libraries:
        try:
            pins.append(f"{name}=={metadata.version(name)}")
        except metadata.PackageNotFoundError:
            pins.append(name)
    return pins


def _fetched(bundle: Bundle, folder: Path) -> dict[str, Path]:
    systems = ["musllinux_1_2", "musllinux_1_1"]
    if bundle.glibc:
        minors = range(_minor(bundle.glibc), GLIBC_MINOR_MIN - 1, -1)
        systems = [*(f"manylinux_2_{minor}" for minor in minors), "manylinux2014"]
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--only-binary=:all:"]
    command += [f"--target={folder}", f"--python-version={bundle.python_version}", f"--abi={bundle.abi}"]
    command += [f"--platform={system}_{bundle.machine.split()[1]}" for system in systems]
    done = run_locally([*command, *_pinned(bundle.libraries)], b"")
    if done.returncode:
        raise BadOptions(
            f"pip on this machine cannot fetch {', '.join(bundle.libraries)} for Python {bundle.python_version} on"
            f" {bundle.machine}: {output_of(done)}"
        )
    return dict(_files_below(folder, folder))
