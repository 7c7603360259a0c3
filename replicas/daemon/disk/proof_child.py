# SPDX-License-Identifier: Apache-2.0
"""The child process of a proof (`snapshot_check.py`): tries to load the snapshot on its standard input, and prints the
result.

It ends with its input, so it does not outlive its replica.

A replica of the previous release starts this program if a later one was installed while it ran. So this module's path,
the name and parameter of `main`, and the form of the answer must not change. That replica gets no verdict, since this
code says nothing about what its own could load.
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
    """Prints its CPU time and its result for a replica of that release, and exits."""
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
    try:
        faults = list(faults_in(_input()).values())
    except Exception as error:  # noqa: BLE001 - the replica reports it
        if not is_bug(error):
            return no_verdict(describe_error(error))
        faults = [Fault("the state as a whole", describe_error(error))]
    return {"faults": [shown_fault(fault) for fault in faults[:FAULTS_SHOWN_MAX]], "hindrance": ""}


def _input() -> Iterator[bytes]:
    while part := sys.stdin.buffer.read(PART_BYTES):
        if used_mb(os.getpid()) >= CHILD_MB_MAX:
            raise MemoryError(f"the proof would need more than {CHILD_MB_MAX} MiB")
        yield part
