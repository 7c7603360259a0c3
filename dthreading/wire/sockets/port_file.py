# SPDX-License-Identifier: Apache-2.0
"""The embedded group's socket outside Linux: a file that names a loopback port and the process that listens there.

Any user can reach the port, so both ends prove a secret, which is in the same private folder.
"""

# ruff: noqa: PTH118, PTH120, UP020, UP029 - `pathlib` is slow to import, and users' tests may patch `open`

import errno
import os
from io import open
from typing import Final

from dthreading._system.processes import find, is_alive

__all__ = ["HOST", "read_port", "secret_path", "write_port"]

HOST: Final = "127.0.0.1"

_FILE_BYTES_MAX: Final = 100
"""How much of the file is read; a valid file is shorter."""


def secret_path(path: str) -> str:
    """The secret file that belongs to the port file at `path`."""
    return os.path.join(os.path.dirname(path), "secret")


def write_port(path: str, port: int) -> None:
    """Records `port` and the identity of this process in the file at `path`.

    The file is written in place, since Windows cannot replace a file that a client has open. A partly written file
    names no live process, so `read_port` refuses it.
    """
    process = find(os.getpid())  # as a string, the name that `is_alive` takes; it stays unique if the pid is reused
    with open(path, "wb") as file:
        file.write(f"{port} {process}".encode())


def read_port(path: str) -> int:
    """The port of the running replica.

    Raises:
        FileNotFoundError: the replica has stopped, or was never started.
        ConnectionRefusedError: it has died. Its port must not be dialed: another program may have it, and Windows takes
            two seconds to refuse a connection.

    """
    with open(path, "rb") as file:
        port, _, process = file.read(_FILE_BYTES_MAX).decode("ascii", "replace").partition(" ")
    if not port.isdecimal() or not is_alive(process):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    return int(port)
