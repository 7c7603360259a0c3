# SPDX-License-Identifier: Apache-2.0
"""Keeps fences from repeating after a replica has ended with an open journal, whose last grants may be lost.

The embedded replica's journal is never synced, so the identity file reserves a range of fences for it in advance. After
a crash any fence in that range may have been granted, and the whole range is skipped.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Entry, EntryKind, decode_configuration, encode_configuration
from replicas.replica.members.admission import Admission
from replicas.storage import Storage

__all__ = ["configuration_after", "skip_reserved_fences"]


def skip_reserved_fences(storage: Storage) -> None:
    """Logs a fence floor above all fences that were reserved, and closes the journal. Call it before the core is made.

    If it is interrupted, the next start repeats it.
    """
    identity = storage.identity
    durable = storage.recovered.durable
    if identity is None or identity.journal is None:
        return  # no journal was left open
    if durable.doubtful:
        return  # synced entries may be missing too, and a group of one cannot continue from such a log
    assert identity.formation is not None
    admission = Admission.of(identity.formation, identity.incarnation)
    latest = configuration_after(durable.entries, durable.configuration or admission.genesis)
    if len(latest.members) == 1:  # otherwise everything has been synced since the second member came
        limits = Limits.from_settings(latest.settings)
        limits = replace(limits, fence_floor=max(limits.fence_floor, identity.journal.fence_limit))
        value = encode_configuration(latest._replace(epoch=latest.epoch + 1, settings=limits.to_settings()))
        storage.append_chosen([Entry(durable.last_slot + 1, durable.promised, int(EntryKind.CONFIGURATION), value)])
    storage.close_journal()


def configuration_after(entries: Iterable[Entry], initial: Configuration) -> Configuration:
    """Returns the configuration in force after the entries. A change counts only if it has the next epoch."""
    latest = initial
    for entry in entries:
        if entry.kind == EntryKind.CONFIGURATION:
            changed = decode_configuration(entry.value)
            if changed.epoch == latest.epoch + 1:
                latest = changed
    return latest
