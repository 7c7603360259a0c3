# SPDX-License-Identifier: Apache-2.0
"""Writes the files in `logs`: `python -m tests.replicas.migration.recording RELEASE...`, in a clone with its history.

Today's code draws the entries, and the release's own code gives their results. The same checkout writes the same files.
Record a release once, when it is made, and again only to add a directed log: never to make a test pass. Its
random logs then keep their entries, since today's code would draw others, which may miss a rule that these guard.
"""

import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Final

from dthreading.wire.identifiers import flags_of, left_out
from dthreading.wire.messages import Attach
from replicas.machine import log_commands
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot, Entry, EntryKind, decode_configuration
from tests.replicas.machine.random_logs.drawing import LENGTH, Drawer
from tests.replicas.migration import replayer, stored_logs
from tests.replicas.migration.directed_logs import directed_logs
from tests.replicas.migration.replayer import Entries
from tests.replicas.migration.stored_logs import StoredLog
from tests.system.released import revisions

MACHINE_VERSIONS: Final = {
    "0.1.0-early": 1, "0.1.0": 2, "0.2.0": 3, "0.3.0": 4, "0.4.0": 5, "0.5.0": 6, "0.6.0": 7, "0.7.0": 8, "0.8.0": 8,
    "0.9.0": 8, "0.10.0": 8, "0.11.0": 9, "0.12.0": 10, "0.13.0": 10, "0.14.0": 11,
    "0.15.0": 12,
}  # fmt: skip
"""The newest machine version of each release."""

RANDOM_LOGS: Final = 20
"""For each release. One takes about 3 kB, and 10 ms to replay."""

UPGRADE_EVERY: Final = 4
"""One of so many logs begins at the version before the release's own, and is upgraded halfway."""


def random_entries(release: str, seed: int, first_version: int) -> Entries:
    """Draws a log that reaches the release's machine version halfway at the latest, and never passes it."""
    machine = replayer.new_machine(first_version)
    drawer = Drawer(Random(f"{release} {seed}"), machine)
    commands = drawer.commands()
    entries: Entries = []
    while len(entries) < LENGTH:
        is_halfway = len(entries) == LENGTH // 2
        drawn = drawer._configuration(machine_version=MACHINE_VERSIONS[release]) if is_halfway else next(commands)
        if _is_left_out(drawn, MACHINE_VERSIONS[release]):
            continue
        kind, value = (
            drawn if isinstance(drawn[0], EntryKind) else (EntryKind.COMMAND, log_commands.codec.encode(drawn))
        )
        if kind == EntryKind.CONFIGURATION and _version_in(value) > MACHINE_VERSIONS[release]:
            continue
        entries.append((int(kind), value))
        machine.apply(Entry(len(entries), Ballot(1, 1), kind, value))
    return entries


def _is_left_out(drawn: object, version: int) -> bool:
    """Whether a release with that machine version cannot be compared with today's code after that command."""
    match drawn:
        case log_commands.Move() if 5 <= version <= 10:
            return True  # the release breaks if the moved object becomes temporary, and today's code does not
        case log_commands.Move() | log_commands.Inherit():  # they belong to no version, and came with release 0.1.0
            return version == 1
        case log_commands.Define() | log_commands.Adopt() | Attach(kind="Object"):
            return version == 2  # its replicas run the classes themselves, and the drawn ones are no programs
        case Attach(kind="Semaphore" | "BoundedSemaphore", handle=handle):
            # A client that leaves the value out sends the default. With another, releases disagree about `keep`.
            return version < 5 and bool(flags_of(handle) & left_out(0))
    return False


def _version_in(configuration: bytes) -> int:
    return Limits.from_settings(decode_configuration(configuration).settings).machine_version


def drawn_logs(release: str) -> Iterator[tuple[str, int, Entries]]:
    """Yields the name, the first machine version and the entries of each log."""
    version = MACHINE_VERSIONS[release]
    try:
        stored = {log.name: list(log.entries) for log in stored_logs.logs_of(release)}
    except FileNotFoundError:
        stored = {}
    for seed in range(RANDOM_LOGS):
        name, first_version = f"seed {seed}", max(1, version - (seed % UPGRADE_EVERY == 0))
        yield name, first_version, stored.get(name) or random_entries(release, seed, first_version)
    yield from directed_logs(version)


def record(release: str, tree: Path) -> list[StoredLog]:
    logs = []
    with replayer.replaying_in(revisions.environment(tree)) as replay:
        for name, version, entries in drawn_logs(release):
            results, snapshot = replay(version, entries)
            if isinstance(snapshot, str):  # the release has stopped there, so it has stored no later state
                del entries[len(results) :]
                results, snapshot = replay(version, entries)
            logs.append(StoredLog(name, version, entries, results, snapshot))
    return logs


if __name__ == "__main__":
    for name in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as folder:
            stored_logs.write(name, record(name, revisions.unpack(revisions.RELEASES[name], Path(folder))))
