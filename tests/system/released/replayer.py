# SPDX-License-Identifier: Apache-2.0
"""Applies logs with the code that this interpreter imports, at the machine version in its argument.

It reads pickled logs from its standard input. For each, it writes the replies to every entry, and then the final state.
"""

import contextlib
import pickle
import sys

from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits


def replay(log: list, version: int) -> list:
    machine = Machine()
    machine.set_limits(Limits(machine_version=version).to_settings())
    results = []
    for entry in log:
        try:
            effects = machine.apply(entry)
        except Exception as error:  # some tests apply entries that must stop a replica
            return [*results, type(error).__name__]
        results.append(f"{effects.replies}, {len(effects.faults)} faults")
    return [*results, machine.dump()]


if __name__ == "__main__":
    with contextlib.suppress(EOFError):
        while True:
            pickle.dump(replay(pickle.load(sys.stdin.buffer), int(sys.argv[1])), sys.stdout.buffer)
            sys.stdout.flush()
