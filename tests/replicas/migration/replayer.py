# SPDX-License-Identifier: Apache-2.0
"""Applies logs with the release that this interpreter imports, so it uses only what all releases have.

As a program, it reads pickled arguments of `replay` from its standard input, and writes each result, pickled too.
"""

import contextlib
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator

from dthreading.wire.codec import encode, pack
from replicas.machine.core import Machine
from replicas.paxos.values import Ballot, Configuration, Entry

Entries = list[tuple[int, bytes]]
"""The kind and the value of each entry, from slot 1 on."""

Replay = Callable[[int, Entries], tuple[list, bytes | str]]


def new_machine(version: int) -> Machine:
    return Machine(Configuration("c", 0, (), pack({"machine_version": version})))


def replay(version: int, entries: Entries) -> tuple[list, bytes | str]:
    """Applies the entries, beginning at that machine version.

    Returns the replies and the number of faults for each entry, and the final snapshot. If an entry raises, the name of
    the exception takes the snapshot's place.
    """
    machine = new_machine(version)
    results = []
    for slot, (kind, value) in enumerate(entries, 1):
        try:
            effects = machine.apply(Entry(slot, Ballot(1, 1), kind, value))
        except Exception as error:  # some tests apply entries that must stop a replica
            return results, type(error).__name__
        results.append((tuple((session, encode(reply)) for session, reply in effects.replies), len(effects.faults)))
    return results, machine.dump()


@contextlib.contextmanager
def replaying_in(environment: dict[str, str]) -> Iterator[Replay]:
    """Gives the function `replay` of a process with that environment, which chooses the release."""
    command, pipe = [sys.executable, __file__], subprocess.PIPE
    with subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe) as process:

        def replay_there(version: int, entries: Entries) -> tuple[list, bytes | str]:
            pickle.dump((version, entries), process.stdin)
            process.stdin.flush()
            return pickle.load(process.stdout)

        try:
            yield replay_there
        finally:
            process.kill()  # a child that a test has forked may still hold its pipe


if __name__ == "__main__":
    with contextlib.suppress(EOFError):
        while True:
            pickle.dump(replay(*pickle.load(sys.stdin.buffer)), sys.stdout.buffer)
            sys.stdout.flush()
