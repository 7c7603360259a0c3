# SPDX-License-Identifier: Apache-2.0
"""The one table of all metrics. docs/metrics.md has the same rows; deploy/alerts.yaml has the thresholds."""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

__all__ = ["METRICS", "PREFIX", "Metric", "MetricType"]

PREFIX: Final = "dthreading_"


class MetricType(Enum):
    """As Prometheus calls them."""

    GAUGE = "gauge"
    COUNTER = "counter"
    HISTOGRAM = "histogram"


class Metric(NamedTuple):
    """One line. Counters are served with `_total` behind their names."""

    name: str
    kind: MetricType
    labels: tuple[str, ...]
    help: str


_G, _C, _H = MetricType

METRICS: Final = (
    Metric("info", _G, ("version", "replica", "zone"), "always 1; the labels describe the replica"),
    Metric("ready", _G, (), "1 if /readyz answers with status 200"),
    Metric("worries", _G, ("kind",), "problems that need an operator, by kind"),
    Metric("leads", _G, (), "1 if this replica is the leader"),
    Metric("has_leader", _G, (), "1 if this replica knows of a leader"),
    Metric("members", _G, (), "members of the group"),
    Metric("members_silent", _G, (), "members that this replica does not hear from"),
    Metric("elections", _C, (), "attempts to elect a leader"),
    Metric("entries", _C, (), "log entries that this replica has applied"),
    Metric("behind_entries", _G, (), "chosen entries that this replica has yet to apply"),
    Metric("follower_behind_entries", _G, ("follower",), "on the leader: chosen entries that a follower lacks"),
    Metric("command_seconds", _H, (), "time from a command's arrival until it is applied, for a sample of commands"),
    Metric("command_waits_seconds", _G, (), "how long the command that is being timed has waited so far"),
    Metric("commands_waiting", _G, (), "commands from this replica's clients that are not yet applied"),
    Metric("sync_seconds", _H, (), "time to sync the log to disk, or to commit it to the database"),
    Metric("database_synchronous", _G, (), "1 if the database's commits wait for a standby"),
    Metric("database_given_back", _C, (), "times that the leader wrote back commits that the database had lost"),
    Metric("database_renewed", _C, (), "times that all sessions ended because the database may have lost commits"),
    Metric("directory_gone", _G, (), "1 if the data directory was removed or replaced"),
    Metric("disk_free_bytes", _G, (), "free space on the file system of the data directory"),
    Metric("disk_used_bytes", _G, (), "size of the data directory"),
    Metric("snapshot_bytes", _G, (), "size of the newest snapshot"),
    Metric("certificate_ends_timestamp_seconds", _G, (), "when the replica's certificate expires"),
    Metric("connections", _G, (), "connected clients and operators"),
    Metric("connections_max", _G, (), "the value of --connections-max"),
    Metric("sessions", _G, (), "open sessions in the group"),
    Metric("sessions_in_jeopardy", _G, (), "on the leader: sessions silent for half their lease"),
    Metric("sessions_expired", _C, (), "sessions whose lease expired or whose process died"),
    Metric("forced", _C, (), "operators' commands that used --force"),
    Metric("deadlocks", _C, (), "deadlocks found"),
    Metric("refused", _C, ("limit",), "calls that were refused, by the limit that they reached"),
    Metric("objects", _G, ("kind",), "objects in the group"),
    Metric("objects_broken", _G, (), "objects that a bug in dthreading has made unusable"),
    Metric("waiting_calls", _G, ("call",), "calls that are waiting in all lines"),
    Metric("longest_line", _G, ("call",), "calls that are waiting in the longest line"),
    Metric("line_stands_still_seconds", _G, ("call",), "the longest time for which a current line has not moved"),
    Metric("queued_items", _G, (), "items in all queues"),
    Metric("queued_items_most", _G, (), "items in the fullest queue"),
    Metric("queued_bytes", _G, (), "size of all queued items"),
    Metric("unfinished_tasks", _G, (), "items that are queued or being worked on"),
    Metric("failed_items", _G, (), "items that have used up their max_deliveries"),
    Metric("delayed_items", _G, (), "items that are not due yet"),
    Metric("oldest_item_seconds", _G, (), "time since the put of the item that has waited longest"),
    Metric("backlog_unserved_seconds", _G, (), "the longest time for which a queue has had items and no consumer"),
    Metric("object_line", _G, ("namespace", "name", "kind"), "with --metrics-names: the 20 longest lines"),
    Metric("object_stands_still_seconds", _G, ("namespace", "name", "kind"), "how long those lines have not moved"),
    Metric("object_held", _G, ("namespace", "name", "kind", "program"), "1 for each holder of those objects"),
    Metric("object_queued_items", _G, ("namespace", "name", "kind"), "with --metrics-names: the 20 fullest queues"),
    Metric("object_unfinished_tasks", _G, ("namespace", "name", "kind"), "the unfinished tasks of those queues"),
    Metric("object_failed_items", _G, ("namespace", "name", "kind"), "the failed items of those queues"),
    Metric("object_delayed_items", _G, ("namespace", "name", "kind"), "the delayed items of those queues"),
    Metric("object_oldest_item_seconds", _G, ("namespace", "name", "kind"), "the age of their oldest waiting items"),
)
