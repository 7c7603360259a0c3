# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server` whose disk may become slow: `python -m dthreading.testing.slow_disk --data-dir DIR OPTIONS`.

Each sync first sleeps for the number of seconds in a file beside DIR, if that exists. So a test sees how a replica
behaves on a busy, worn or remote disk. No data is lost.
"""

from __future__ import annotations

import contextlib
import sys
import time
from pathlib import Path

__all__ = ["set_delay"]


def set_delay(data_dir: Path, seconds: float) -> None:
    """Delays each write to that directory by `seconds` from now on."""
    file = _file(data_dir)
    if seconds:
        written = file.with_suffix(".new")
        written.write_text(str(seconds))
        written.replace(file)  # atomically: the replica may be reading it
    else:
        file.unlink(missing_ok=True)


def _file(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.delay")


def _main() -> int:
    from replicas import cli  # noqa: PLC0415 - a client never imports replicas by itself
    from replicas.storage import direct, disk  # noqa: PLC0415

    if "--data-dir" not in sys.argv:
        return cli.main()  # it writes nothing
    file = _file(Path(sys.argv[sys.argv.index("--data-dir") + 1]))
    sync = disk._sync_file  # noqa: SLF001 - every write ends in this

    def sync_slowly(descriptor: int) -> None:
        with contextlib.suppress(FileNotFoundError):
            time.sleep(float(file.read_text()))
        sync(descriptor)

    disk._sync_file = sync_slowly  # type: ignore[misc]  # noqa: SLF001
    direct.TRUSTED = frozenset()  # type: ignore[misc]  # direct writes would need no sync
    return cli.main()


if __name__ == "__main__":
    sys.exit(_main())
