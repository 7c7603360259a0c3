# SPDX-License-Identifier: Apache-2.0
"""Finds a file's project folder, and tells installed files from the user's own. It goes by file names, never contents.

Clients use it to choose a namespace, and the embedded group to find the objects that older clients have left.
"""

from __future__ import annotations

import functools
import os
import stat
import sys
from typing import Final

__all__ = [
    "PACKAGE_FOLDER",
    "PROJECT_FILES",
    "REPOSITORIES",
    "above_packages",
    "deployed",
    "is_former_project",
    "is_installed",
    "marked",
    "project_of",
    "project_of_folder",
]

PACKAGE_FOLDER: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
"""The folder of the package `dthreading`."""

PROJECT_FILES: Final = ("pyproject.toml", "setup.py")
REPOSITORIES: Final = (".git", ".hg")

INSTALLED: Final = (f"{os.sep}site-packages{os.sep}", f"{os.sep}dist-packages{os.sep}")
_STANDARD_LIBRARY: Final = tuple(
    {os.path.dirname(path) + os.sep for path in (os.__file__, os.path.realpath(os.__file__))}
)
SCRIPTS: Final = ("/usr/bin", "/usr/local/bin", f"{sys.prefix}/bin", os.path.dirname(sys.executable))


def project_of(file: str) -> str:
    """The project of a file of the user's own, given by its real path."""
    folder = os.path.dirname(file)
    while not os.path.isdir(folder):  # a module in an archive
        folder = os.path.dirname(folder)
    everybodys = _is_world_writable(file)
    return marked(folder, everybodys=everybodys) or deployed(folder, everybodys=everybodys) or above_packages(folder)


def project_of_folder(folder: str) -> str:
    """The project of an interpreter that was started in that folder, given by its real path."""
    return marked(folder, everybodys=False) or deployed(folder, everybodys=False) or folder


def marked(folder: str, *, everybodys: bool) -> str | None:
    """The nearest project folder from there upwards. World-writable folders count only with `everybodys`."""
    # A repository in a home folder holds dotfiles, and says nothing of what else lies there.
    return _nearest(folder, PROJECT_FILES, REPOSITORIES, everybodys=everybodys)


def deployed(folder: str, *, everybodys: bool) -> str | None:
    """The same as `marked`, by the files that remain of a project when it is deployed without its repository."""
    found = _nearest(folder, ("manage.py",), ("requirements.txt",), everybodys=everybodys)
    if found is None or (above := above_packages(found)) == found:
        return found
    return deployed(above, everybodys=everybodys) or above  # a package's own requirements do not split its project


def is_former_project(namespace: str, project: str) -> bool:
    """Whether the namespace is a folder in that deployed project, and so a project of its own up to version 0.2.0."""
    return (
        namespace.startswith(f"{project}/")
        and os.path.isdir(namespace)
        and deployed(namespace, everybodys=False) == project
        and marked(namespace, everybodys=False) is None
    )


def _nearest(folder: str, anywhere: tuple[str, ...], outside_home: tuple[str, ...], *, everybodys: bool) -> str | None:
    """The nearest folder with one of these files. Those of `outside_home` do not count in the home folder itself."""
    home = os.path.realpath(_home())
    while (above := os.path.dirname(folder)) != folder:
        marks = anywhere if folder == home else anywhere + outside_home
        if any(os.path.exists(f"{folder}/{mark}") for mark in marks) and (everybodys or not _is_world_writable(folder)):
            return folder
        folder = above
    return None


@functools.cache
def _home() -> str:
    """The home folder when it was first needed: a later change of HOME must not give a file another project."""
    return os.path.expanduser("~")


def _is_world_writable(path: str) -> bool:
    """Whether the path is world-writable, like /tmp, where anybody's `setup.py` would make everything one project. If
    the user's own file is too, as on file systems of Windows, that means nothing.
    """
    try:
        return bool(os.stat(path).st_mode & stat.S_IWOTH)
    except OSError:
        return False


def above_packages(folder: str) -> str:
    while os.path.exists(f"{folder}/__init__.py"):
        folder = os.path.dirname(folder)
    return folder


def is_installed(file: str) -> bool:
    """Whether pip or the system has put it there: libraries, launchers, and the scripts of installed programs."""
    file = os.path.normpath(file)
    if any(folder in file for folder in INSTALLED) or file.startswith(_STANDARD_LIBRARY):
        return True
    folder, name = os.path.split(file)
    if name.endswith(".py"):
        return False
    if folder in SCRIPTS or folder == f"{_home()}/.local/bin":
        return True
    return folder.endswith("/bin") and os.path.exists(f"{os.path.dirname(folder)}/pyvenv.cfg")
