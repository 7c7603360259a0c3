# SPDX-License-Identifier: Apache-2.0
"""Drops the items and values of which a part may be lost, for a log that is replayed across a gap.

Nothing would notice that a part is missing, and they would be stored cut short. An upload has no part in the gap if its
last one has arrived before, or its next one can be read.
"""

from collections.abc import Iterable

from dthreading.wire.messages import Call
from replicas.machine.logged_objects import commands_in
from replicas.machine.state import MachineState
from replicas.objects.kinds.containers.container import Container
from replicas.objects.kinds.queues.simple_queue import SimpleQueue
from replicas.paxos.values import Entry, EntryKind

__all__ = ["drop_uploads", "parts_in"]

type _Parts = set[tuple[bytes, int]]
"""The item reference and the index of each part."""


def parts_in(entries: Iterable[Entry]) -> _Parts:
    """The parts that these entries send."""
    parts = set()
    for command in commands_in(entry.value for entry in entries if entry.kind == EntryKind.COMMAND):
        match command:
            case Call(operation="add_part" | "stage", arguments=(bytes(item_ref), int(index), _)):
                parts.add((item_ref, index))
    return parts


def drop_uploads(state: MachineState, readable: _Parts) -> None:
    """Drops the uploads whose next part may be in the gap, so that the calls which complete them are refused."""
    for obj in [obj for session in state.sessions.values() for obj in session.holdings.values()]:
        if isinstance(obj, Container | SimpleQueue):
            uploads = obj.staged if isinstance(obj, Container) else obj.contents.large_items
            for item_ref, large in list(uploads.items()):
                if not (large.is_put or large.has_last_part or (item_ref, len(large.parts)) in readable):
                    uploads.drop(item_ref)
