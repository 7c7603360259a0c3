# SPDX-License-Identifier: Apache-2.0
"""The one table of all metrics. docs/metrics.md has the same lines, and says when each is a reason to worry."""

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
    Metric("info", _G, ("version", "replica", "zone"), "1; its labels say which replica this is"),
    Metric("ready", _G, (), "1 when /readyz says so: a member that hears a leader and has caught up"),
    Metric("worries", _G, ("kind",), "how many worries of that kind this replica has"),
    Metric("leads", _G, (), "1 when this replica leads"),
    Metric("has_leader", _G, (), "1 when it leads or hears a leader"),
    Metric("members", _G, (), "members of the group"),
    Metric("members_silent", _G, (), "members that this replica does not hear"),
    Metric("elections", _C, (), "candidacies in the group so far, as this replica knows"),
    Metric("entries", _C, (), "log entries that were applied since the group was formed: nearly all are commands"),
    Metric("behind_entries", _G, (), "chosen log entries that this replica has yet to apply"),
    Metric(
        "follower_behind_entries", _G, ("follower",),
        "served by the leader: chosen entries that are not known to be on that follower's disk",
    ),
    Metric(
        "command_seconds", _H, (),
        "from a command's arrival by a client's connection here until it is applied here; up to ten a second are timed",
    ),
    Metric("command_waits_seconds", _G, (), "for how long the command that is being timed has waited; 0 when none is"),
    Metric("commands_waiting", _G, (), "commands of this replica's clients that are not applied yet"),
    Metric("sync_seconds", _H, (), "writes to the log with their sync, or commits of the database; none with --memory"),
    Metric("database_synchronous", _G, (), "with --database: 1 when its commits wait for a standby"),
    Metric("database_given_back", _C, (), "how often this replica has given the database back the end of the log"),
    Metric("database_renewed", _C, (), "how often this replica has ended all sessions, since nobody knew that end"),
    Metric("directory_gone", _G, (), "1 when its data directory was removed, moved or replaced while it runs"),
    Metric("disk_free_bytes", _G, (), "room that is left where the data directory is"),
    Metric("disk_used_bytes", _G, (), "what the data directory takes"),
    Metric("snapshot_bytes", _G, (), "size of the newest snapshot: of the whole state"),
    Metric("certificate_ends_timestamp_seconds", _G, (), "when the replica's certificate ends, where it has one"),
    Metric("connections", _G, (), "clients and operators that are connected to this replica"),
    Metric("connections_max", _G, (), "how many it takes, strangers and replicas included"),
    Metric("sessions", _G, (), "sessions of the group: about one for each process that uses it"),
    Metric(
        "sessions_in_jeopardy", _G, (),
        "served by the leader: sessions that were silent for half of their lease",
    ),
    Metric("sessions_expired", _C, (), "sessions that have lost their lease since this replica was started"),
    Metric("forced", _C, (), "locks, sessions and objects that operators have taken by force since then"),
    Metric("deadlocks", _C, (), "deadlocks that this replica has found since then"),
    Metric("refused", _C, ("limit",), "what clients of this replica were refused since a limit was reached"),
    Metric("objects", _G, ("kind",), "locks, queues and so on that the group keeps"),
    Metric("objects_broken", _G, (), "objects in quarantine, after an error of ours"),
    Metric("waiting_calls", _G, ("call",), "calls that wait at objects, by what the first of their line has called"),
    Metric("longest_line", _G, ("call",), "calls that wait at one object, where most do"),
    Metric(
        "line_stands_still_seconds", _G, ("call",),
        "for how long the same call has been the first in its line, of the line where that is longest",
    ),
    Metric("queued_items", _G, (), "items in all queues"),
    Metric("queued_items_most", _G, (), "items in the fullest queue"),
    Metric("queued_bytes", _G, (), "what all items in queues take"),
    Metric("object_line", _G, ("namespace", "name", "kind"), "with --metrics-names: the 20 longest lines"),
    Metric(
        "object_stands_still_seconds", _G, ("namespace", "name", "kind"),
        "with --metrics-names: for how long those have the same call in front",
    ),
    Metric(
        "object_held", _G, ("namespace", "name", "kind", "program"),
        "with --metrics-names: 1, for who holds those",
    ),
)  # fmt: skip
