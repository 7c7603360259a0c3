# SPDX-License-Identifier: Apache-2.0
"""The process that reads a replica's output. It forwards the log, and installs a new group's class once it listens."""

import signal
import subprocess
import sys
import threading
import time
from typing import Final

from concoord.utils import AGAIN_S, NetworkLogger

NO_ANSWER: Final = 1
"""An exit code of `dthreading`."""


def _get_ready(address: str, dotted: str) -> None:
    add = ["objects", "add", "concoord.hosted:Hosted", "--servers", address]
    command = [sys.executable, "-P", "-m", "dthreading.commands", *add]
    while (status := subprocess.call(command, stdout=subprocess.DEVNULL)) == NO_ANSWER:  # no majority is running yet
        time.sleep(AGAIN_S)
    if status == 0:
        print(f"concoord replica ready: {dotted} at {address}", flush=True)


def main(address: str, dotted: str, lognode: str) -> None:
    """Forwards the log until the replica exits."""
    for number in (signal.SIGINT, signal.SIGTERM):  # its last lines come after these signals
        signal.signal(number, signal.SIG_IGN)
    logger = NetworkLogger(address, lognode) if lognode else None
    for raw in sys.stdin.buffer:
        line = raw.decode(errors="replace").rstrip()
        print(line, file=sys.stderr, flush=True)
        if logger is not None:
            logger.send(line)
        if line.startswith("dthreading-server ready"):
            threading.Thread(target=_get_ready, args=(address, dotted), daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
