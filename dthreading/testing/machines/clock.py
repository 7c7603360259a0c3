# SPDX-License-Identifier: Apache-2.0
"""A wall clock for one machine. Namespaces do not offer that, so `clock.c` is compiled and preloaded."""

import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

from dthreading.testing import NotHere

__all__ = ["Clock"]

_OFFSET = struct.Struct("q")
"""The contents of the file that `clock.c` maps: the nanoseconds by which the clock is ahead."""


class Clock:
    """The wall clock of all programs that are started with its `environment`.

    Args:
        file: where to store the offset from the real time. The library is compiled into the same folder, once.

    Raises:
        NotHere: this is not Linux, or there is no C compiler.

    """

    def __init__(self, file: Path) -> None:
        library = file.with_name("clock.so")
        if sys.platform != "linux" or not shutil.which("cc"):
            raise NotHere("clocks that move need Linux and a C compiler (cc)")
        if not library.exists():
            _compile(library)
        file.write_bytes(_OFFSET.pack(0))
        preloaded = f"{library} {os.environ.get('LD_PRELOAD', '')}".strip()
        self.environment = {"LD_PRELOAD": preloaded, "MACHINE_CLOCK_FILE": str(file)}
        self._file = file
        self._ahead_ns = 0

    def move(self, seconds: float) -> None:
        """Shifts the clock by `seconds`, forward or back."""
        self._ahead_ns += round(seconds * 1e9)
        with self._file.open("r+b") as file:  # in place: the programs have mapped it
            file.write(_OFFSET.pack(self._ahead_ns))


def _compile(library: Path) -> None:
    source = Path(__file__).with_suffix(".c")
    command = ["cc", "-shared", "-fPIC", "-o", str(library), str(source), "-ldl"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise NotHere(f"clocks that move need a C compiler that works: {result.stderr.strip()}")
