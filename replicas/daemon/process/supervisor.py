# SPDX-License-Identifier: Apache-2.0
"""Reports the replica's state to systemd, by the protocol of sd_notify."""

import os
import socket
from typing import Final

from dthreading._system.platforms import IS_LINUX
from replicas.daemon.process.log_output import log

__all__ = ["notify_supervisor"]

SUPERVISOR_S: Final = 0.5
"""How long sending to a busy supervisor may block."""


def notify_supervisor(state: str) -> None:
    """Sends systemd a state such as READY=1, if it has set NOTIFY_SOCKET. Failures are ignored."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not IS_LINUX or not path.startswith(("/", "@")):
        return
    address = path
    if path.startswith("@"):  # an abstract socket
        address = "\0" + path.removeprefix("@")
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as supervisor:
            supervisor.settimeout(SUPERVISOR_S)
            supervisor.sendto(state.encode(), address)
    except OSError as error:
        log.debug("sd_notify to %s failed: %s", path, error.strerror or error)
