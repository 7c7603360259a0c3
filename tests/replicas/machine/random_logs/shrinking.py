# SPDX-License-Identifier: Apache-2.0
"""Shrinks a log that fails, by replacing entries with no-ops. The others keep their slots, and sessions their ids."""

from collections.abc import Iterator
from dataclasses import replace

from replicas.machine import log_commands
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Entry, EntryKind, decode_configuration
from tests.replicas.machine.random_logs.checking import failures_of
from tests.replicas.machine.random_logs.logs import Log


def shrink(log: Log, failure: str) -> Log:
    """Removes ever shorter stretches of entries, for as long as the log has the failure of that name."""
    size = len(log.entries)
    while size > 1:
        size = max(1, size // 3)
        slots = [entry.slot for entry in log.entries if entry.kind != EntryKind.NOOP]
        for start in reversed(range(0, len(slots), size)):
            shorter = _without(log, set(slots[start : start + size]))
            if failure in failures_of(shorter):
                log = shorter
    return log


def _without(log: Log, slots: set[int]) -> Log:
    entries = [
        entry._replace(kind=EntryKind.NOOP, value=b"") if entry.slot in slots else entry for entry in log.entries
    ]
    return replace(log, entries=entries)


def lines_of(log: Log) -> Iterator[str]:
    """The log for a reader, without its no-ops."""
    yield f"machine version {log.version}" + (", low thresholds" if log.has_low_thresholds else "")
    for entry in log.entries:
        if entry.kind != EntryKind.NOOP:
            bug = f", with a bug at call {log.bugs[entry.slot]}" if entry.slot in log.bugs else ""
            yield f"{entry.slot:4}  {_content_of(entry)!s:.300}{bug}"


def _content_of(entry: Entry) -> object:
    if entry.kind == EntryKind.COMMAND:
        return log_commands.codec.decode(entry.value)
    if entry.kind == EntryKind.CONFIGURATION:
        return Limits.from_settings(decode_configuration(entry.value).settings)
    return EntryKind(entry.kind).name
