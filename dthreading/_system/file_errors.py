# SPDX-License-Identifier: Apache-2.0
"""Explains why a file of credentials or settings cannot be opened."""

# ruff: noqa: PTH116, PTH120 - saves importing pathlib

import errno
import os
import stat

from dthreading._system.platforms import IS_POSIX

__all__ = ["why_inaccessible"]


def why_inaccessible(error: OSError) -> str:
    """The system's message. If a permission is lacking, also the owner and mode that deny it, and the cure."""
    reason = error.strerror or str(error)
    if not IS_POSIX or error.errno != errno.EACCES or error.filename is None:
        return reason
    try:
        path, status = _deepest_visible(os.path.realpath(error.filename))
    except OSError:
        return reason
    rights = f"owner {status.st_uid}, group {status.st_gid} and mode {stat.S_IMODE(status.st_mode):04o}"
    process = f"this process has user {os.geteuid()} and group {os.getegid()}"
    if stat.S_ISDIR(status.st_mode):
        return f"{reason}: the folder {path} has {rights}, and {process}. Give that user access, or use another folder"
    return (
        f"{reason}: the file has {rights}, and {process}. Give the file to that user or group, with mode 0440;"
        " on Kubernetes, set the pod's `fsGroup`"
    )


def _deepest_visible(path: str) -> tuple[str, os.stat_result]:
    """Returns the path and its status, or those of the folder that keeps this process from seeing or making it."""
    while True:
        try:
            return path, os.stat(path)
        except OSError:
            folder = os.path.dirname(path)
            if folder == path:
                raise
            path = folder
