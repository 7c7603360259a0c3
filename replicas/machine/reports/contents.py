# SPDX-License-Identifier: Apache-2.0
"""Answers the query of `dthreading show`: the first items of a queue, or entries of a container, as stored bytes."""

from __future__ import annotations

from operator import index
from typing import Any, Final, TypeAlias

from dthreading.wire.admin.listing import CONTENTS_MAX
from replicas.machine.state import MachineState
from replicas.objects.kinds.container import Container
from replicas.objects.kinds.queue_contents import QueueContents

__all__ = ["contents"]

ANSWER_BYTES: Final = 1024 * 1024
"""The bytes of all values of one list, in equal shares. A longer value is cut, and comes with its size."""

_Row: TypeAlias = tuple[bytes, bytes, int, Any]


def contents(state: MachineState, namespace: Any, name: Any, most: Any, places: Any = ()) -> dict[str, Any]:
    """The "rows" of the object, each (key, value, size, failure). The rows of a queue's "delayed" items end with
    their time in microseconds since 1970. A queue of failed items also has their "origin".
    """
    obj, most = state.registry.objects.get((namespace, name)), max(0, min(index(most), CONTENTS_MAX))
    rows: list[_Row] = []
    delayed: list[_Row] = []
    if isinstance(obj, Container):
        wanted = tuple(place for place in places[:most] if type(place) is (int if obj.is_sequence else bytes))
        entries = obj.first_entries(most, wanted) if wanted or not places else []
        rows = [(entry.key, entry.value, len(entry.value), None) for entry in entries]
    elif isinstance(obj, QueueContents):
        for _, serial, item, _ in obj.first_entries(most):
            failure = obj.failures.get(serial)
            rows.append(_row(obj, item, failure and failure[:3]))
        ahead_us = state.clock.wall_us - state.clock.now_us
        delayed = [_row(obj, item, due_us + ahead_us) for due_us, item in obj.delayed.peek(most)]
    return {"rows": _cut(rows), "delayed": _cut(delayed), "origin": getattr(obj, "origin", ())}


def _row(queue: QueueContents, item: bytes, note: Any) -> _Row:
    parts = queue.parts_of(item)
    return b"", parts[0], sum(map(len, parts)), note


def _cut(rows: list[_Row]) -> list[_Row]:
    share = ANSWER_BYTES // max(1, len(rows))
    return [(key[:share], value[:share], size, note) for key, value, size, note in rows]
