# SPDX-License-Identifier: Apache-2.0
"""Combines the recovered log and the snapshot's header, if there is one, into the state that consensus starts from.

A slot is *doubtful* if its entry may have been acknowledged, but can no longer be read.
"""

from dataclasses import replace

from replicas.paxos.values import NO_BALLOT, Durable, Entry, EntryKind
from replicas.storage.recovery import LogState
from replicas.storage.segments import FIRST_INDEX
from replicas.storage.snapshot_header import SnapshotHeader

__all__ = ["durable_state", "find_gap"]


def find_gap(state: LogState, header: SnapshotHeader | None) -> str | None:
    """Describes what is missing between the snapshot and the end of the log; None if they are complete."""
    for slot in range(state.floor + 1, state.last + 1):
        if slot not in state.entries and slot not in state.doubtful:
            return f"slot {slot} is missing from its log"
    if header is None and state.segments[0].index != FIRST_INDEX:
        # Segments are dropped only below a snapshot. With no entry above it, no other check notices that it is gone.
        return "its snapshot is gone, and the log that it replaced"
    return None


def durable_state(state: LogState, header: SnapshotHeader | None) -> Durable:
    """Returns the state that consensus starts from. Doubtful slots between its entries get placeholders.

    `find_gap` must have found nothing, so that every slot without an entry is doubtful.
    """
    floor = state.floor
    entries = []
    for slot in range(floor + 1, max(state.entries, default=floor) + 1):
        entry = state.entries.get(slot)
        if entry is None:
            entry = Entry(slot, NO_BALLOT, EntryKind.NOOP, b"")
        entries.append(entry)
    chosen = min(state.chosen, floor + len(entries))
    if state.doubtful:
        # A doubtful slot's value is lost, so it must not count as chosen.
        chosen = min(chosen, min(state.doubtful) - 1)
    durable = Durable(
        promised=state.promised,
        entries=tuple(entries),
        snapshot_slot=floor,
        chosen=max(floor, chosen),
        doubtful=frozenset(state.doubtful),
    )
    if header is not None:
        promised = max(durable.promised, header.promised)
        durable = replace(durable, promised=promised, chain=header.chain, configuration=header.configuration)
    return durable
