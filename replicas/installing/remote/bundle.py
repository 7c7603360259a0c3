# SPDX-License-Identifier: Apache-2.0
"""Builds the *bundle*: the archive that is copied to a host, with the code that runs here and its libraries.

Hosts thus need no package index. The libraries are copied as they are installed on this machine. For a host with
another Python, processor or C library, pip fetches the same versions on this machine instead.
"""

import contextlib
import functools
import hashlib
import importlib.util
import io
import re
import sys
import tempfile
import zipfile
from collections.abc import Container, Iterator
from importlib import metadata
from pathlib import Path
from typing import Final, NamedTuple

from replicas import __version__
from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.survey import platform_tags
from replicas.installing.systemd_service import output_of, run_locally

# --- the libraries that are installed here


class CannotCopy(Exception):
    """A library is not installed here, or its files would not work elsewhere."""


def requirements(libraries: tuple[str, ...]) -> list[str]:
    """The requirements for pip. A library that is installed here is pinned to that version."""
    pins = []
    for name in libraries:
        try:
            pins.append(f"{name}=={metadata.version(name)}")
        except metadata.PackageNotFoundError:
            pins.append(name)
    return pins


def installed_files(libraries: tuple[str, ...]) -> dict[str, Path]:
    """The files of these libraries and their dependencies, by their paths in site-packages. Raises `CannotCopy`."""
    files: dict[str, Path] = {}
    pending = list(libraries)
    seen = set(libraries)
    while pending:
        name = pending.pop()
        try:
            distribution = metadata.distribution(name)
        except metadata.PackageNotFoundError:
            if name in libraries:
                raise CannotCopy(name) from None
            continue  # a dependency for other platforms
        if not _is_self_contained(distribution):
            raise CannotCopy(name)
        files.update(_files_of(distribution))
        needed = set(_dependencies(distribution))
        pending += needed - seen
        seen |= needed
    return files


def _is_self_contained(distribution: metadata.Distribution) -> bool:
    """Whether copying its files is enough. Packages from conda or the system depend on files outside of them."""
    installer = distribution.read_text("INSTALLER") or ""
    return bool(distribution.files) and installer.strip() in {"pip", "uv"}


def _files_of(distribution: metadata.Distribution) -> Iterator[tuple[str, Path]]:
    """Yields the name and the path of each of its files, except for caches and scripts."""
    for file in distribution.files or ():
        if ".." not in file.parts and "__pycache__" not in file.parts:  # ".." leads to its scripts
            yield str(file), Path(file.locate())


def _dependencies(distribution: metadata.Distribution) -> Iterator[str]:
    """The names of the distributions that it requires, without those of its extras."""
    for line in distribution.requires or ():
        requirement, _, marker = line.partition(";")
        if "extra" not in marker:
            name, *_ = re.split(r"[^\w.-]", requirement)
            yield name


# --- the archive

PACKAGES: Final = ("dthreading", "replicas")
LIBRARIES: Final = ("msgpack", "cryptography", "dnspython")
LIBRARY_BY_OPTION: Final = {"metrics": "prometheus_client", "route53": "boto3"}
"""The libraries that only a replica with that option needs."""

GLIBC_MINOR_MIN: Final = 17
"""The oldest glibc, 2.17, for which the wheels that we need are built."""


class Bundle(NamedTuple):
    """The contents of an archive, and the platform that it is for."""

    modules: tuple[str, ...]
    """The user's top-level modules, which are included beside PACKAGES."""
    libraries: tuple[str, ...]
    """The names of the third-party distributions."""
    python_version: str
    abi: str
    machine: str
    """The system and the processor, as in "linux x86_64"."""
    glibc: str
    """The version of glibc; "" for another C library, which is taken to be musl."""

    @property
    def name(self) -> str:
        """A name that changes with the code, the versions of `libraries`, the ABI and the processor.

        It covers neither the libraries' own dependencies nor `glibc`, so a host keeps its bundle if only those change.
        """
        contents = (version(), _digest(self.modules), requirements(self.libraries), self.abi, self.machine)
        return f"dthreading-{hashlib.sha256(repr(contents).encode()).hexdigest()[:12]}"


def version() -> str:
    """The version of the code that runs here, with a digest: the number alone does not tell two checkouts apart."""
    return f"{__version__}+{_digest(PACKAGES)}"


def libraries_for(options: Container[str]) -> tuple[str, ...]:
    """The libraries that a replica with these options needs."""
    return (*LIBRARIES, *(library for option, library in LIBRARY_BY_OPTION.items() if option in options))


@functools.cache
def archive(bundle: Bundle) -> bytes:
    """Returns a zip file with everything that belongs on the host's Python path.

    Raises:
        BadOptions: a module or library is not available.

    """
    buffer = io.BytesIO()
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as zipped:
        libraries = _library_files(bundle, Path(folder))
        for name, path in (libraries | _sources((*PACKAGES, *bundle.modules))).items():
            zipped.writestr(name, path.read_bytes(), compresslevel=1)
    return buffer.getvalue()


def _library_files(bundle: Bundle, folder: Path) -> dict[str, Path]:
    """The files of the bundle's libraries: those installed here if they fit, or else fetched into `folder`."""
    if _matches_this_machine(bundle):
        with contextlib.suppress(CannotCopy):
            return installed_files(bundle.libraries)
    return _fetch_libraries(bundle, folder)


@functools.cache
def _digest(modules: tuple[str, ...]) -> str:
    """A short hash of the names and contents of all files of these modules."""
    files = [(name, hashlib.sha256(path.read_bytes()).digest()) for name, path in sorted(_sources(modules).items())]
    return hashlib.sha256(repr(files).encode()).hexdigest()[:8]


def _sources(modules: tuple[str, ...]) -> dict[str, Path]:
    """The files of these top-level modules or packages, by their names in the archive."""
    files: dict[str, Path] = {}
    for module in modules:
        for path in _locations(module):
            files.update(_files_below(path, base=path.parent))
    return files


def _locations(module: str) -> list[Path]:
    """The folders of a top-level package, or the file of a top-level module."""
    spec = importlib.util.find_spec(module) if module.isidentifier() else None
    if spec is not None and spec.submodule_search_locations:
        return [Path(folder) for folder in spec.submodule_search_locations]
    if spec is not None and spec.has_location:
        return [Path(str(spec.origin))]
    raise BadOptions(f"`modules` names {module!r}, which is not a top-level module on this machine's PYTHONPATH")


def _files_below(top: Path, base: Path) -> Iterator[tuple[str, Path]]:
    """Yields the name relative to `base`, and the path, of each file in `top`. Skips caches and hidden files."""
    for path in (top, *top.rglob("*")):
        name = path.relative_to(base)
        if path.is_file() and not any(part == "__pycache__" or part.startswith(".") for part in name.parts):
            yield name.as_posix(), path


def _matches_this_machine(bundle: Bundle) -> bool:
    """Whether the compiled libraries that are installed here also run on the bundle's platform."""
    abi, machine, glibc = platform_tags()
    if abi != bundle.abi or machine != bundle.machine:
        return False
    both_have_glibc = bool(glibc and bundle.glibc)
    return both_have_glibc and _glibc_minor(glibc) <= _glibc_minor(bundle.glibc)


def _glibc_minor(glibc: str) -> int:
    _major, minor, *_ = glibc.split(".")
    return int(minor)


def _wheel_platforms(bundle: Bundle) -> list[str]:
    """The platform tags of the wheels that run on the bundle's platform, the newest first."""
    systems = ["musllinux_1_2", "musllinux_1_1"]
    if bundle.glibc:
        minors = range(_glibc_minor(bundle.glibc), GLIBC_MINOR_MIN - 1, -1)
        systems = [*(f"manylinux_2_{minor}" for minor in minors), "manylinux2014"]
    _, processor = bundle.machine.split(maxsplit=1)
    return [f"{system}_{processor}" for system in systems]


def _fetch_libraries(bundle: Bundle, folder: Path) -> dict[str, Path]:
    """Has pip install the libraries for the bundle's platform into `folder`, and returns their files by name."""
    command = [sys.executable, "-P", "-m", "pip", "install", "--quiet", "--no-compile", "--only-binary=:all:"]
    command += [f"--target={folder}", f"--python-version={bundle.python_version}", f"--abi={bundle.abi}"]
    command += [f"--platform={tag}" for tag in _wheel_platforms(bundle)]
    result = run_locally([*command, *requirements(bundle.libraries)], stdin=b"")
    if result.returncode:
        raise BadOptions(
            f"pip on this machine cannot fetch {', '.join(bundle.libraries)} for Python {bundle.python_version} on"
            f" {bundle.machine}: {output_of(result)}"
        )
    return dict(_files_below(folder, folder))
