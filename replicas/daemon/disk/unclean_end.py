# SPDX-License-Identifier: Apache-2.0
"""Keeps fences from repeating when a lone replica starts although its last grants may be lost.

The embedded replica's journal is never synced, so the identity file reserves a range of fences for it in advance. After
a crash any fence in that range may have been granted, and the whole range is skipped.

If the directory is a copy, or the log may have lost its end, nothing says how many calls are missing. Fences and the
numbers of objects then jump as after a restore, and no session may resume, since it may hold more than the state knows.
"""

import time
from collections.abc import Iterable
from dataclasses import replace

from replicas.objects.fence_floors import fence_floor
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, Entry, EntryKind, decode_configuration, encode_configuration
from replicas.replica.members.admission import Admission
from replicas.storage import Storage

__all__ = ["configuration_after", "skip_lost_fences"]


def skip_lost_fences(storage: Storage, *, is_copy: bool = False) -> None:
    """Logs a floor above all fences whose grants may be lost, and closes the journal. Call it before the core is made.

    If it is interrupted, the next start repeats it. The warning in `recovered.loss` is extended by the new floor.
    """
    identity = storage.identity
    durable = storage.recovered.durable
    loss = storage.recovered.loss
    if identity is None or identity.formation is None:
        return  # it has never been in a group
    if identity.journal is None and loss is None and not is_copy:
        return
    if durable.doubtful:
        return  # synced entries may be missing too, and a group of one cannot continue from such a log
    admission = Admission.of(identity.formation, identity.incarnation)
    latest = configuration_after(durable.entries, durable.configuration or admission.genesis)
    if len(latest.members) == 1:  # otherwise everything has been synced since the second member came
        limits = Limits.from_settings(latest.settings)
        floor = limits.fence_floor
        if identity.journal is not None:
            floor = max(floor, identity.journal.fence_limit)
        if loss is not None or is_copy:
            floor = fence_floor(floor, time.time())
            limits = replace(limits, number_floor=floor, copied_at_slot=durable.last_slot)
        if loss is not None:
            warning = f"{loss} Fences continue above {floor}, so whatever stores them needs 64 bits."
            storage.recovered = storage.recovered._replace(loss=warning)
        settings = replace(limits, fence_floor=floor).to_settings()
        value = encode_configuration(latest._replace(epoch=latest.epoch + 1, settings=settings))
        storage.append_chosen([Entry(durable.last_slot + 1, durable.promised, int(EntryKind.CONFIGURATION), value)])
    if identity.journal is not None:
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
