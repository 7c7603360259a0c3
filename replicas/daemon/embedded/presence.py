# SPDX-License-Identifier: Apache-2.0
"""Finds the programs of the embedded group that ended while no replica ran: each locks a file while it runs."""

from __future__ import annotations

import contextlib
import fcntl
from collections.abc import Iterable
from pathlib import Path

from dthreading._system.nonces import presence_of, process_in, program_in
from dthreading._system.processes import PRESENT, find, nonce_of, pid_space

__all__ = ["Presence"]


class Presence:
    """The folder of those files, in the group's directory. Where a file is missing nothing is known."""

    def __init__(self, directory: Path) -> None:
        self._folder = directory / PRESENT
        with contextlib.suppress(OSError):
            self._folder.mkdir(exist_ok=True)

    def has_ended(self, nonce: bytes) -> bool:
        """Whether that session's program has ended. One that still runs may merely have closed its descriptors."""
        process = find(process_in(nonce, pid_space()))
        runs = process is not None and program_in(nonce_of(process)) == program_in(nonce)
        return not runs and _is_unlocked(self._folder / presence_of(nonce))

    def sweep(self, nonces: Iterable[bytes]) -> None:
        """Removes the files of programs that have ended, and have none of these sessions."""
        needed = set(map(presence_of, nonces))
        with contextlib.suppress(OSError):
            for file in self._folder.iterdir():
                if file.name not in needed and _is_unlocked(file):
                    file.unlink()


def _is_unlocked(path: Path) -> bool:
    try:
        with path.open("r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return False
    return True
