# SPDX-License-Identifier: Apache-2.0
"""The directory and socket of the embedded group: one durable replica for this user on this machine.

The directory is $XDG_STATE_HOME/dthreading/<machine id> (~/.local/state/dthreading/<machine id>). It includes the
machine id because homes are shared between machines. Root's is in root's own home, even if `sudo` has kept another
user's HOME.

The socket is in that directory. It is not in XDG_RUNTIME_DIR, which may differ between two processes of one user (a
desktop and a cron job): they would share the directory's lock, and one would look for the socket in the wrong place.
Nor is it in /tmp, which differs for a service with `PrivateTmp=`.
"""

# ruff: noqa: UP020, UP029 - tests that replace the builtin `open` mean files of their own

from __future__ import annotations

import contextlib
import os
import re
import socket
import stat
from io import open
from typing import Final

from dthreading._client.settings import config
from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_LINUX
from dthreading._system.private_files import home_folder, make_folders
from dthreading._system.text import absolute
from dthreading.errors import GroupUnreachable

__all__ = ["check_place", "directory", "guard", "private_folder", "server_name"]

SOCKET_NAME: Final = "socket"


def directory() -> str:
    """The data directory of this user's group on this machine.

    Raises:
        GroupUnreachable: this user has no home, or the system is not Linux.

    """
    return config.fixed(_find_directory)


def _find_directory() -> str:
    if not IS_LINUX:
        raise GroupUnreachable(
            "set DTHREADING_SERVERS to the address of a dthreading-server: with nothing configured a group is started"
            " on this machine, and that needs Linux"
        )
    home = _home()
    base = os.environ.get("XDG_STATE_HOME", "")
    if not os.path.isabs(base):  # the XDG specification treats that as unset
        if home is None:  # a uid without a passwd entry, as in a container
            raise GroupUnreachable(
                "the embedded group needs a place, and this user has no home: set HOME or XDG_STATE_HOME, or name"
                " servers in DTHREADING_SERVERS"
            )
        base = f"{home}/{STATE}"
    # Normalised: the connected replica and the leader are compared by address.
    place = absolute(f"{base}/dthreading/{_machine()}")
    if os.getuid() == 0 and home is not None and place.startswith(f"{home}/") and _owner(home) and _owner(place) != 0:
        roots = os.path.expanduser("~root")
        if os.path.isabs(roots):  # else root has no passwd entry
            return absolute(f"{roots}/{STATE}/dthreading/{_machine()}")
    return place


STATE: Final = ".local/state"
"""The default of XDG_STATE_HOME, relative to the home."""


def _home() -> str | None:
    try:
        return absolute(home_folder())
    except RuntimeError:
        return None


def _owner(path: str) -> int | None:
    try:
        return os.stat(path).st_uid
    except OSError:
        return None


def _wrong_owner() -> str:
    """An error message if XDG_STATE_HOME or HOME belongs to another user; else ""."""
    for name in ("XDG_STATE_HOME", "HOME"):
        base = os.environ.get(name, "")
        if os.path.isabs(base) and (owner := _owner(base)) is not None:
            break
    else:
        return ""
    if owner == os.getuid():
        return ""
    return (
        f"each user has an embedded group of his own; this process runs as user {os.getuid()}, and its {name}, {base},"
        f" belongs to {f'user {owner}' if owner else 'root'}: where a worker gives up root after its start, set {name}"
        " for it too, or name servers in DTHREADING_SERVERS, which all users can share"
    )


def server_name() -> str:
    """The group's address."""
    return f"unix:{directory()}/{SOCKET_NAME}"


MACHINE_ID: Final = "[0-9a-fA-F]{32}"
"""An image that was never booted has a placeholder instead, the same on all machines."""


MACHINE_ID_FILES: Final = ("/etc/machine-id", "/var/lib/dbus/machine-id")


def _machine() -> str:
    for path in MACHINE_ID_FILES:
        with contextlib.suppress(OSError), open(path, "rb") as file:
            text = file.read().decode("ascii", "replace").strip()
            if re.fullmatch(MACHINE_ID, text):
                return text
    with loading():
        import hashlib  # noqa: PLC0415 - loads OpenSSL, and is rarely needed
    return hashlib.sha256(socket.gethostname().encode()).hexdigest()[:32]


def private_folder(path: str) -> None:
    """Creates the folder, or checks that it is private to this user.

    Raises:
        GroupUnreachable: it is not private, or cannot be created.

    """
    try:
        make_folders(os.path.dirname(path))
        if not os.path.exists(path):
            with contextlib.suppress(FileExistsError):
                os.mkdir(path, 0o700)  # owned by this user, whoever owns its parent
        status = os.lstat(path)
    except OSError as error:
        raise GroupUnreachable(
            (_wrong_owner() if isinstance(error, PermissionError) else "")
            or f"the embedded group needs the folder {path}, which cannot be made ({error.strerror}): set"
            " XDG_STATE_HOME, or name servers in DTHREADING_SERVERS"
        ) from None
    _refuse_others(path, status)


def check_place() -> None:
    """Checks that a private folder for the group exists or could be created. Creates nothing.

    Raises:
        GroupUnreachable: it could not.

    """
    place = directory()
    nearest = place
    while not os.path.lexists(nearest):
        nearest = os.path.dirname(nearest)
    if nearest == place:
        guard(server_name())
    elif not os.path.isdir(nearest) or not os.access(nearest, os.W_OK | os.X_OK):
        raise GroupUnreachable(f"the embedded group needs the folder {place}, which cannot be made")


def guard(server: str) -> None:
    """Checks that no other user can listen at that socket. Called before each dial, since the server is trusted: its
    items are unpickled. A missing folder is no danger.

    Raises:
        GroupUnreachable: the folder is not private to this user.

    """
    folder = os.path.dirname(server.removeprefix("unix:"))
    try:
        status = os.lstat(folder)
    except OSError:
        return
    _refuse_others(folder, status)


def _refuse_others(path: str, status: os.stat_result) -> None:
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid():
        raise GroupUnreachable(
            _wrong_owner() or f"the folder {path} of the embedded group is not a folder of this user"
        )
    if stat.S_IMODE(status.st_mode) & 0o077:
        raise GroupUnreachable(f"others may enter the folder {path} of the embedded group: run chmod 700 on it")
