# SPDX-License-Identifier: Apache-2.0
"""Drops the items and values that are being sent in parts, for a log that is replayed across a gap.

The gap may have had one of their parts. Nothing would notice that, and they would be stored cut short.
"""

from __future__ import annotations

from replicas.machine.state import MachineState
from replicas.objects.kinds.containers.container import Container
from replicas.objects.kinds.queues.simple_queue import SimpleQueue

__all__ = ["drop_uploads"]


def drop_uploads(state: MachineState) -> None:
    """Drops the parts that have arrived, so that the calls which complete those uploads are refused."""
    for obj in [obj for session in state.sessions.values() for obj in session.holdings.values()]:
        if isinstance(obj, Container | SimpleQueue):
            uploads = obj.staged if isinstance(obj, Container) else obj.contents.large_items
            uploads.drop(*[item_ref for item_ref, large in uploads.items() if not large.is_put])
