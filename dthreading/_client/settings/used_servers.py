# SPDX-License-Identifier: Apache-2.0
"""Records which servers each project of this user has used last.

A program that cron starts lacks the shell's variables. The record shows that it is not meant for the embedded group.

Each project has one file, in a folder beside the user's `client.toml`. Its lines are the project, its latest namespaces
and its servers. A test run neither reads nor writes the records, as it ignores `client.toml`. A program works
without them too, so errors of the file system are ignored.
"""

# ruff: noqa: PTH108, PTH111, PTH112, PTH118, PTH120, UP020, UP029 - pathlib is slow to import; and `io.open`
# is not affected when a user's test patches the builtin `open`

import contextlib
import os
from io import open
from typing import Final

from dthreading._client.settings import client_file
from dthreading._client.settings.environment_check import SET_BY_HARNESS
from dthreading._system.private_files import atomic_write, make_folders

__all__ = ["forget", "of_project", "record"]

FOLDER: Final = "used-servers"

NAMESPACES_MAX: Final = 64
"""How many of a project's namespaces are on record. Some programs choose a new one for each run."""

_PRIME: Final = 2**127 - 1
"""The digest of a text is its remainder. `hashlib` would add milliseconds to each program's start."""


def of_project(project: str, namespace: str = "") -> list[str]:
    """The servers on record for that project. A program that chooses another namespace shares nothing with those."""
    namespaces, servers = _read(project)
    if namespace and _digest(namespace) not in namespaces:
        return []
    return servers if servers and not _is_test_run() else []


def record(project: str, servers: tuple[str, ...], namespace: str = "") -> None:
    """Replaces the project's servers and adds the namespace, unless they are on record already."""
    path = _path(project)
    namespaces, former = _read(project)
    added = [_digest(namespace)] if namespace and _digest(namespace) not in namespaces else []
    if path is None or (former == list(servers) and not added):
        return
    latest = " ".join((namespaces + added)[-NAMESPACES_MAX:])
    if not os.path.isdir(os.path.expanduser("~")):  # a service's home may be missing on purpose
        return
    with contextlib.suppress(OSError, ImportError):  # after a chroot, the test for a runner cannot load its parser
        if _is_test_run():
            return
        make_folders(os.path.dirname(path))
        with atomic_write(path) as file:
            file.write(os.fsencode("\n".join((ascii(project), latest, *servers, ""))))


def forget(project: str) -> bool:
    """Removes the record of that project, and returns whether there was one.

    Raises:
        OSError: it cannot be removed.

    """
    path = _path(project)
    if path is None or not os.path.lexists(path) or _is_test_run():
        return False
    os.unlink(path)
    return True


def _read(project: str) -> tuple[list[str], list[str]]:
    """The digests of the project's namespaces, and its servers."""
    path = _path(project)
    if path is None:
        return [], []
    try:
        with open(path, "rb") as file:
            first_line, namespaces, *servers = os.fsdecode(file.read()).split("\n")
    except OSError, ValueError:
        return [], []
    return (namespaces.split(), list(filter(None, servers))) if first_line == ascii(project) else ([], [])


def _digest(text: str) -> str:
    return f"{int.from_bytes(os.fsencode(text)) % _PRIME:032x}"


def _path(project: str) -> str | None:
    """The file of the project's record; None if this user has no home."""
    user_file = client_file.user_file(os.environ)
    return None if user_file is None else os.path.join(os.path.dirname(user_file), FOLDER, _digest(project))


def _is_test_run() -> bool:
    user_file = client_file.user_file(os.environ)
    assert user_file is not None
    return any(name in os.environ for name in SET_BY_HARNESS) or client_file.is_ignored(user_file)
