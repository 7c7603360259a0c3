# SPDX-License-Identifier: Apache-2.0
"""The third-party libraries as they are installed on this machine: their versions, files and dependencies."""

import re
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

__all__ = ["CannotCopy", "installed_files", "requirements"]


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
