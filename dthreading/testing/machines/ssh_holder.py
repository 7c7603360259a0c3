# SPDX-License-Identifier: Apache-2.0
"""Runs at the far end of an ssh connection, and keeps a program or some files there only as long as that lasts.

The first line of standard input is JSON: the `files` to write (path to text), and the program's `words`, `folder` and
`environment`. Each further line is the number of a signal for the program, which is killed at the end of input. Without
a program, the paths in `remove` are removed then. It needs only the standard library.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path


def main() -> int:
    """Returns the exit code of the program."""
    order = json.loads(sys.stdin.readline())
    for name, text in order["files"].items():
        path = Path(name)
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
            file.write(text)
    if "words" not in order:
        print("ready", flush=True)
        sys.stdin.read()
        for name in order["remove"]:
            shutil.rmtree(name, ignore_errors=True)
            Path(name).unlink(missing_ok=True)
        return 0
    environment = {**os.environ, **order["environment"]}
    program = subprocess.Popen(order["words"], cwd=order["folder"], env=environment, stdin=subprocess.DEVNULL)
    threading.Thread(target=_forward_signals, args=(program,), daemon=True).start()
    code = program.wait()
    return code if code >= 0 else 128 - code


def _forward_signals(program: subprocess.Popen[bytes]) -> None:
    for line in sys.stdin:
        program.send_signal(int(line))
    program.send_signal(signal.SIGKILL)


if __name__ == "__main__":
    sys.stdout.flush()
    os._exit(main())  # a thread may be reading still
