# SPDX-License-Identifier: Apache-2.0
"""The one table of all metrics. docs/metrics.md has the same rows; deploy/alerts.yaml has the thresholds."""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

__all__ = ["METRICS", "PREFIX", "Kind", "Metric"]

PREFIX: Final = "dthreading_"


class Kind(Enum):
    """As Prometheus calls them."""

    GAUGE = "gauge"
    COUNTER = "counter"
    HISTOGRAM = "histogram"


class Metric(NamedTuple):
    """One line. Counters are served with `_total` behind their names."""

    name: str
    kind: Kind
    labels: tuple[str, ...]
    help: str


_G, _C, _H = Kind

METRICS: Final = (
    Metric("info", _G, ("version", "replica", "zone"), "always 1"),
    Metric("ready", _G, (), "1 when /readyz answers 200"),
    Metric("worries", _G, ("kind",), "current worries"),
    Metric("leads", _G, (), "1 on the leader"),
    Metric("has_leader", _G, (), "1 when a leader is known"),
    Metric("members", _G, (), "members of the group"),
    Metric("members_silent", _G, (), "members that this replica does not hear"),
    Metric("elections", _C, (), "candidacies in the group"),
    Metric("entries", _C, (), "log entries applied"),
    Metric("behind_entries", _G, (), "chosen entries not yet applied"),
    Metric("follower_behind_entries", _G, ("follower",), "on the leader: chosen entries that a follower lacks"),
    Metric("command_seconds", _H, (), "from a command's arrival until it is applied; sampled"),
    Metric("command_waits_seconds", _G, (), "age of the pending sampled command"),
    Metric("commands_waiting", _G, (), "this replica's commands not yet applied"),
    Metric("sync_seconds", _H, (), "log syncs, or database commits"),
    Metric("database_synchronous", _G, (), "1 when commits wait for a standby"),
    Metric("database_given_back", _C, (), "times that the log's lost end was written back"),
    Metric("database_renewed", _C, (), "times that a lost log end has ended all sessions"),
    Metric("directory_gone", _G, (), "1 when the data directory was removed or replaced"),
    Metric("disk_free_bytes", _G, (), "free space at the data directory"),
    Metric("disk_used_bytes", _G, (), "size of the data directory"),
    Metric("snapshot_bytes", _G, (), "size of the newest snapshot"),
    Metric("certificate_ends_timestamp_seconds", _G, (), "expiry of the replica's certificate"),
    Metric("connections", _G, (), "connected clients and operators"),
    Metric("connections_max", _G, (), "the limit on all connections"),
    Metric("sessions", _G, (), "sessions of the group"),
    Metric("sessions_in_jeopardy", _G, (), "on the leader: sessions silent for half their lease"),
    Metric("sessions_expired", _C, (), "expired sessions"),
    Metric("forced", _C, (), "uses of --force"),
    Metric("deadlocks", _C, (), "deadlocks found"),
    Metric("refused", _C, ("limit",), "calls refused at a limit"),
    Metric("objects", _G, ("kind",), "objects in the group"),
    Metric("objects_broken", _G, (), "objects quarantined after a bug of ours"),
    Metric("waiting_calls", _G, ("call",), "waiting calls, by the first call of their line"),
    Metric("longest_line", _G, ("call",), "the most calls waiting at one object"),
    Metric("line_stands_still_seconds", _G, ("call",), "the longest that one call has been first in a line"),
    Metric("queued_items", _G, (), "items in all queues"),
    Metric("queued_items_most", _G, (), "items in the fullest queue"),
    Metric("queued_bytes", _G, (), "size of all queued items"),
    Metric("unfinished_tasks", _G, (), "items that were put and whose tasks are not done"),
    Metric("failed_items", _G, (), "items that have used up their max_deliveries"),
    Metric("object_line", _G, ("namespace", "name", "kind"), "with --metrics-names: the 20 longest lines"),
    Metric("object_stands_still_seconds", _G, ("namespace", "name", "kind"), "how long those lines have not moved"),
    Metric("object_held", _G, ("namespace", "name", "kind", "program"), "1 for each holder of those objects"),
    Metric("object_queued_items", _G, ("namespace", "name", "kind"), "with --metrics-names: the 20 fullest queues"),
    Metric("object_unfinished_tasks", _G, ("namespace", "name", "kind"), "the unfinished tasks of those queues"),
    Metric("object_failed_items", _G, ("namespace", "name", "kind"), "the failed items of those queues"),
)
