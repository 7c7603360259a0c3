# SPDX-License-Identifier: Apache-2.0
"""Answers the query of `dthreading show`: the first items of a queue, or entries of a container, as stored bytes."""

from __future__ import annotations

from itertools import chain, islice
from operator import index
from typing import Any, Final

from dthreading.wire.admin.listing import CONTENTS_MAX
from replicas.machine.state import MachineState
from replicas.objects.kinds.container import Container
from replicas.objects.kinds.queue_contents import QueueContents

__all__ = ["contents"]

ANSWER_BYTES: Final = 1024 * 1024
"""The bytes of all values of one answer, in equal shares. A longer value is cut, and comes with its size."""


def contents(state: MachineState, namespace: Any, name: Any, most: Any, places: Any = ()) -> dict[str, Any]:
    """The "rows" of the object, each (key, value, size, failure). For a queue of failed items also their "origin"."""
    obj, most = state.registry.objects.get((namespace, name)), max(0, min(index(most), CONTENTS_MAX))
    rows: list[tuple[bytes, bytes, int, Any]] = []
    if isinstance(obj, Container):
        wanted = tuple(place for place in places[:most] if type(place) is (int if obj.is_sequence else bytes))
        entries = obj.first_entries(most, wanted) if wanted or not places else []
        rows = [(entry.key, entry.value, len(entry.value), None) for entry in entries]
    elif isinstance(obj, QueueContents):
        for _, serial, item, _ in islice(chain(obj.store.peek(most), obj.postponed.peek(most)), most):
            parts = large.parts if (large := obj.large_items.find(item)) else [item]
            failure = obj.failures.get(serial)
            rows.append((b"", parts[0], sum(map(len, parts)), failure and failure[:3]))
    share = ANSWER_BYTES // max(1, len(rows))
    cut = [(key[:share], value[:share], *rest) for key, value, *rest in rows]
    return {"rows": cut, "origin": getattr(obj, "origin", ())}
