# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server` whose disk may become slow: `python -m dthreading.testing.slow_disk --data-dir DIR OPTIONS`.

Each sync first sleeps for the number of seconds in the file DIR.delay, if it exists. So a test sees how a replica
behaves on a busy, worn or remote disk. No data is lost. `--embedded DIR` works in the same way.
"""

import contextlib
import math
import signal
import sys
import threading
import time
from pathlib import Path

from dthreading._system.files import atomic_write
from dthreading.testing.pipes import wait_readable
lazy from replicas import cli
lazy from replicas.storage import disk


def set_delay(data_dir: Path, seconds: float) -> None:
    """Delays each sync of the replica in `data_dir` by `seconds` from now on. 0 removes the delay."""
    file = _delay_file(data_dir)
    if seconds:
        with atomic_write(file, is_public=True) as new:  # the replica may be reading it
            new.write(str(seconds).encode())
    else:
        file.unlink(missing_ok=True)


def _delay_file(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.delay")


def _terminate_at_end_of_input() -> None:
    """Lets a test stop the replica on Windows, where no other process can send it SIGTERM."""
    wait_readable(sys.stdin.fileno(), math.inf)
    signal.raise_signal(signal.SIGTERM)


def _main() -> int:
    """Runs the server with its sync function patched, so that the server itself needs no hook for tests."""
    option = "--embedded" if "--embedded" in sys.argv else "--data-dir"
    if option not in sys.argv:
        return cli.main()  # the folder is unknown: only `OPTION DIR` is recognised, and not `OPTION=DIR`
    data_dir = sys.argv[sys.argv.index(option) + 1]
    file = _delay_file(Path(data_dir))
    sync = disk._sync_file  # noqa: SLF001 - every write ends in this

    def sync_slowly(descriptor: int) -> None:
        with contextlib.suppress(FileNotFoundError, PermissionError):  # the latter: Windows is replacing the file
            time.sleep(float(file.read_text()))
        sync(descriptor)

    disk._sync_file = sync_slowly  # type: ignore[misc]  # noqa: SLF001
    disk.TRUSTED = frozenset()  # type: ignore[misc]  # turns off direct writes, which would bypass the sync
    return cli.main()


if __name__ == "__main__":
    if sys.platform == "win32":
        threading.Thread(target=_terminate_at_end_of_input, daemon=True).start()
    sys.exit(_main())
