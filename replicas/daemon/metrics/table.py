# SPDX-License-Identifier: Apache-2.0
"""The one table of all metrics. docs/metrics.md has the same rows; deploy/alerts.yaml has the thresholds.

Users' dashboards and alerts depend on the names, so a released name never changes. A *line* is the queue of calls that
wait at one object.
"""

from enum import Enum
from typing import Final, NamedTuple

__all__ = ["METRICS", "PREFIX", "Metric", "MetricType"]

PREFIX: Final = "dthreading_"


class MetricType(Enum):
    """The types of metrics, by their names in Prometheus."""

    GAUGE = "gauge"
    COUNTER = "counter"
    HISTOGRAM = "histogram"


class Metric(NamedTuple):
    """One metric. A counter is served with the suffix `_total`."""

    name: str
    kind: MetricType
    labels: tuple[str, ...]
    help: str


def _gauge(name: str, help: str, labels: tuple[str, ...] = ()) -> Metric:
    return Metric(name, MetricType.GAUGE, labels, help)


def _counter(name: str, help: str, labels: tuple[str, ...] = ()) -> Metric:
    return Metric(name, MetricType.COUNTER, labels, help)


def _histogram(name: str, help: str) -> Metric:
    return Metric(name, MetricType.HISTOGRAM, (), help)


_OBJECT: Final = ("namespace", "name", "kind")
"""The labels that identify an object."""

METRICS: Final = (
    _gauge("info", "always 1; the labels describe the replica", ("version", "replica", "zone")),
    _gauge("ready", "1 if /readyz answers with status 200"),
    _gauge("worries", "problems that need an operator, by kind", ("kind",)),
    _gauge("leads", "1 if this replica is the leader"),
    _gauge("has_leader", "1 if this replica knows of a leader"),
    _gauge("members", "members of the group"),
    _gauge("members_silent", "members that this replica does not hear from"),
    _counter("elections", "attempts to elect a leader"),
    _counter("entries", "log entries that this replica has applied"),
    _gauge("behind_entries", "chosen entries that this replica has yet to apply"),
    _gauge("follower_behind_entries", "on the leader: chosen entries that a follower lacks", ("follower",)),
    _histogram("command_seconds", "time from arrival until applied, for a sample of commands"),
    _gauge("command_waits_seconds", "how long the sampled command has waited"),
    _gauge("commands_waiting", "its clients' commands that are not yet applied"),
    _histogram("sync_seconds", "time to write the log to disk or database"),
    _gauge("database_synchronous", "1 if the database's commits wait for a standby"),
    _counter("database_given_back", "times that the leader wrote back commits that the database had lost"),
    _counter("database_renewed", "times that all sessions ended because the database may have lost commits"),
    _gauge("directory_gone", "1 if the data directory was removed or replaced, or has lost a file"),
    _gauge("disk_free_bytes", "free space for the data directory"),
    _gauge("disk_used_bytes", "size of the data directory"),
    _gauge("snapshot_bytes", "size of the newest snapshot"),
    _gauge("snapshot_unproven", "1 if the last attempt to load it gave no verdict"),
    _gauge("certificate_ends_timestamp_seconds", "when the replica's certificate expires"),
    _gauge("connections", "connected clients and operators"),
    _gauge("connections_max", "the value of --connections-max"),
    _gauge("sessions", "open sessions in the group"),
    _gauge("sessions_in_jeopardy", "on the leader: sessions silent for half their lease"),
    _counter("sessions_expired", "sessions whose lease expired or whose process died"),
    _counter("sessions_expired_holding", "those that held a lock, task or anything else"),
    _counter("forced", "operators' commands that used --force"),
    _counter("deadlocks", "deadlocks found"),
    _counter("refused", "refused calls, by limit", ("limit",)),
    _gauge("objects", "objects in the group", ("kind",)),
    _gauge("objects_broken", "objects that a bug in dthreading has made unusable"),
    _gauge("waiting_calls", "calls in all lines", ("call",)),
    _gauge("longest_line", "calls in the longest line", ("call",)),
    _gauge("line_stands_still_seconds", "longest time that a current line has not moved", ("call",)),
    _gauge("queued_items", "items in all queues"),
    _gauge("queued_items_most", "items in the fullest queue"),
    _gauge("queued_bytes", "size of all queued items, kept results and containers' entries"),
    _gauge("unfinished_tasks", "items that are queued or being worked on"),
    _gauge("failed_items", "items that have used up their max_deliveries"),
    _gauge("delayed_items", "items that are not due yet"),
    _gauge("kept_results", "finished jobs that queues keep for their keep_results"),
    _gauge("oldest_item_seconds", "age of the oldest queued item, including those that wait for their lane"),
    _gauge("oldest_in_lane_seconds", "age of the oldest item that waits for an earlier job of its lane or id"),
    _gauge("backlog_unserved_seconds", "longest time that a queue has had items and no consumer"),
    _gauge("backlog_stalled_seconds", "longest time that busy consumers have taken no waiting item"),
    _gauge("oldest_block_seconds", "age of the oldest open task() block"),
    _counter("queue_puts", "puts in all queues"),
    _counter("queue_finishes", "finishes in all queues"),
    _counter("queue_failures", "failures in all queues"),
    _gauge("leaderless_seconds", "longest time that an Election has had no leader"),
    _gauge("object_line", "with --metrics-names: the 20 stuck or longest lines", _OBJECT),
    _gauge("object_stands_still_seconds", "how long those lines have not moved", _OBJECT),
    _gauge("object_held", "1 for each program that holds one, up to 100 each", (*_OBJECT, "program")),
    _gauge("object_queued_items", "with --metrics-names: the 20 fullest queues", _OBJECT),
    _gauge("object_unfinished_tasks", "their unfinished tasks", _OBJECT),
    _gauge("object_failed_items", "their failed items", _OBJECT),
    _gauge("object_delayed_items", "their delayed items", _OBJECT),
    _gauge("object_oldest_item_seconds", "the age of their oldest waiting items", _OBJECT),
    _gauge("object_stalled_seconds", "how long none of their waiting items was taken", _OBJECT),
    _gauge("object_puts_last_minute", "with --metrics-names: puts of the 20 most active queues", _OBJECT),
    _gauge("object_finishes_last_minute", "their finishes", _OBJECT),
    _gauge("object_failures_last_minute", "their failures", _OBJECT),
    _gauge("object_leaderless_seconds", "with --metrics-names: the 20 Elections longest without a leader", _OBJECT),
)
