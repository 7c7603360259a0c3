# SPDX-License-Identifier: Apache-2.0
"""The process that reads a replica's output. It forwards the log, and installs a new group's class once it listens."""

import re
import signal
import subprocess
import sys
import threading
import time
from typing import Final

from concoord.utils import AGAIN_S, NetworkLogger

NO_ANSWER: Final = 1
"""An exit code of `dthreading`."""

_SERVERS_CURE: Final = re.compile(
    r"start it (on an empty directory with --join|with --join and the address of another member,) and --replace \d+"
    r"(\. Give it an empty directory .*)?"
)
"""What the server advises if it has become a second group at a member's address. Our command lacks those options."""


def _in_our_terms(line: str, folder: str) -> str:
    """Rewrites the server's advice for `concoord replica`. `folder` has the replica's data, if that is on disk."""
    cure = "start it again with -b and the address of another replica"
    if folder:
        cure = f"delete {folder}, and {cure}"
    return _SERVERS_CURE.sub(lambda _: cure, line)


def _get_ready(address: str, dotted: str) -> None:
    add = ["objects", "add", "concoord.hosted:Hosted", "--servers", address]
    command = [sys.executable, "-P", "-m", "dthreading.commands", *add]
    while (status := subprocess.call(command, stdout=subprocess.DEVNULL)) == NO_ANSWER:  # no majority is running yet
        time.sleep(AGAIN_S)
    if status == 0:
        print(f"concoord replica ready: {dotted} at {address}", flush=True)


def main(address: str, dotted: str, lognode: str, folder: str) -> None:
    """Forwards the log until the replica exits."""
    for number in (signal.SIGINT, signal.SIGTERM):  # its last lines come after these signals
        signal.signal(number, signal.SIG_IGN)
    logger = NetworkLogger(address, lognode) if lognode else None
    for raw in sys.stdin.buffer:
        line = _in_our_terms(raw.decode(errors="replace").rstrip(), folder)
        print(line, file=sys.stderr, flush=True)
        if logger is not None:
            logger.send(line)
        if line.startswith("dthreading-server ready"):
            threading.Thread(target=_get_ready, args=(address, dotted), daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
