# SPDX-License-Identifier: Apache-2.0
"""The child process that checks a snapshot for `snapshot_check.py`.

It tries to load the snapshot on its standard input, and prints the result. It exits when its input ends, so it does not
outlive its replica.

If a new release is installed while a replica runs, the old replica starts the new release's version of this program. So
this module's path, the name and parameter of `main`, and the form of the answer must not change. Such a replica gets no
verdict, since the new code says nothing about what the old code could load.
"""

import contextlib
import json
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NoReturn

from dthreading.wire.admin.status import ProofResult
from replicas import __version__
from replicas.daemon.capacity import used_mb
from replicas.daemon.disk.snapshot_check import ANSWER_MARK, CHILD_MB_MAX, PART_BYTES, no_verdict, shown_fault
from replicas.machine.bugs import Fault, describe_error, is_bug
from replicas.machine.snapshot_trial import faults_in

FAULTS_SHOWN_MAX: Final = 10
"""How many faults are reported. One bug may strike all objects of a kind, and each fault is a line of the status."""

NICENESS: Final = 5
"""The replica gets the processor first, but a backup on a busy host does not wait long for its proof."""

_STDOUT_FD: Final = 1


def main(release: str) -> NoReturn:
    """Prints the CPU time and the result of the check, and exits. `release` is the version of the calling replica."""
    _yield_to_replica()
    result = _prove() if release == __version__ else no_verdict(f"release {__version__} was installed meanwhile")
    with open(_STDOUT_FD, "wb", closefd=False) as output:
        output.write(ANSWER_MARK + json.dumps([time.process_time(), result]).encode())
    os._exit(0)  # nothing may be printed after the answer


def _yield_to_replica() -> None:
    """Lowers this process's priority, and has the kernel kill it first when memory runs out."""
    if sys.platform != "win32":
        with contextlib.suppress(OSError):
            os.nice(NICENESS)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            Path("/proc/self/oom_score_adj").write_bytes(b"1000")


def _prove() -> ProofResult:
    """Tries to load the snapshot, and returns the faults that were found."""
    try:
        faults = list(faults_in(_input()).values())
    except Exception as error:  # noqa: BLE001 - the replica reports it
        if not is_bug(error):
            return no_verdict(describe_error(error))
        faults = [Fault("the state as a whole", describe_error(error))]
    return {"faults": [shown_fault(fault) for fault in faults[:FAULTS_SHOWN_MAX]], "hindrance": ""}


def _input() -> Iterator[bytes]:
    """Yields standard input in parts. Raises MemoryError once this process has reached `CHILD_MB_MAX`."""
    while part := sys.stdin.buffer.read(PART_BYTES):
        if used_mb(os.getpid()) >= CHILD_MB_MAX:
            raise MemoryError(f"the trial load would need more than {CHILD_MB_MAX} MiB")
        yield part
