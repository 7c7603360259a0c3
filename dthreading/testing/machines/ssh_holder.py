# SPDX-License-Identifier: Apache-2.0
"""Runs at the far end of an ssh connection, and keeps a program or some files there until the connection ends.

Each run of this script is called a *holder*. `real_hosts.py` starts the holders, and writes their input.

The first line of standard input is a JSON request. Its `files`, a map from path to text, are written first. Then:

- If the request has `words`, they are run as a command, in `folder` and with `environment`. Each further line of input
  is the number of a signal to send to the program. The program is killed at the end of input.
- Otherwise "ready" is printed, and the paths in `remove` are removed at the end of input. Each further line of input is
  a list of files, and is answered with the list of their digests.

This script needs only the standard library. Its source is sent, since a host may have dthreading in another place.
"""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

SIGNAL_EXIT_BASE = 128
"""As in a shell, the exit code of a killed program is this plus the number of the signal."""


def main() -> int:
    """Carries out the request, and returns the exit code."""
    request = json.loads(sys.stdin.readline())
    for name, text in request["files"].items():
        _write_private_file(Path(name), text)
    if "words" in request:
        return _run_program(request["words"], request["folder"], request["environment"])
    print("ready", flush=True)
    for line in sys.stdin:
        print(json.dumps([digest(Path(name)) for name in json.loads(line)]), flush=True)
    for name in request["remove"]:  # each is a folder or a file
        shutil.rmtree(name, ignore_errors=True)
        Path(name).unlink(missing_ok=True)
    return 0


def digest(path: Path) -> str:
    """Returns a hash of the file's contents, or "" if it cannot be read. The plugin uses it for local files too."""
    try:
        return hashlib.sha256(path.read_bytes()).hexdigest()
    except OSError:
        return ""


def _write_private_file(path: Path, text: str) -> None:
    """Writes the file atomically, since the program of another holder may be reading it."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("w", dir=path.parent, delete=False) as file:  # its mode is 0o600
        file.write(text)
    Path(file.name).replace(path)


def _run_program(command: list[str], folder: str, environment: dict[str, str]) -> int:
    program = subprocess.Popen(command, cwd=folder, env={**os.environ, **environment}, stdin=subprocess.DEVNULL)
    threading.Thread(target=_forward_signals, args=(program,), daemon=True).start()
    code = program.wait()
    if code < 0:  # minus the number of the signal
        return SIGNAL_EXIT_BASE - code
    return code


def _forward_signals(program: subprocess.Popen[bytes]) -> None:
    for line in sys.stdin:
        program.send_signal(int(line))
    program.send_signal(signal.SIGKILL)


if __name__ == "__main__":
    # A normal shutdown could abort on the lock of standard input, which the forwarding thread may still hold.
    os._exit(main())
