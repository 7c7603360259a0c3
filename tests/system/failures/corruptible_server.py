# SPDX-License-Identifier: Apache-2.0
"""A test-only `dthreading-server` whose state can be corrupted.

SIGUSR1 corrupts the lock "precious", and replica states are compared continuously. The product does neither.
"""

import functools
import signal
import sys
from types import FrameType

from replicas import cli
from replicas.daemon import server
from replicas.machine.core import Machine
from replicas.replica.core import Replica

AUDIT_MS = 100

machines: list[Machine] = []


class Remembered(Machine):
    """A machine that registers itself for the signal handler."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)  # type: ignore[arg-type]
        machines.append(self)


def spoil(number: int, frame: FrameType | None) -> None:
    """Flip one bit of one object."""
    del number, frame
    for machine in machines:
        for known in machine.registry.objects.values():
            if known.name == "precious":
                known.fence ^= 1 << 30  # type: ignore[attr-defined]


if __name__ == "__main__":
    server.Machine = Remembered  # type: ignore[misc]
    server.Replica = functools.partial(Replica, audit_ms=AUDIT_MS)  # type: ignore[assignment,misc]
    signal.signal(signal.SIGUSR1, spoil)
    sys.exit(cli.main())
