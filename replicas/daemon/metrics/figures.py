# SPDX-License-Identifier: Apache-2.0
"""Reads a replica's metrics. It changes nothing."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import fields
from typing import TYPE_CHECKING, Final

from dthreading.wire.admin.problems import ProblemKind, problems_of
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from replicas.daemon.disk.data_directory import disk_bytes
from replicas.daemon.process.distribution import version
from replicas.daemon.process.timing import Durations
from replicas.daemon.readiness import unready
from replicas.machine.reports.census import SLICE, Census
from replicas.replica.clients.quota_limits import QuotaLimits

if TYPE_CHECKING:
    from replicas.daemon.health_check import HealthCheck
    from replicas.daemon.server import Daemon
    from replicas.objects.kinds.simple_queue import SimpleQueue
    from replicas.replica.core import Replica

__all__ = ["Figure", "FigureReader", "Figures"]

LIMITS: Final = ("sessions_max", *(share.name for share in fields(QuotaLimits)))
"""Reported as 0 from the start, or a monitoring system would miss their first rise."""

FRESH_S: Final = 1.0
"""Figures are cached for this long, so that many scrapers cost no more than one."""

NAMED_MAX: Final = 20
"""The most objects that `--metrics-names` names: each is a time series of its own."""

Figure = float | Durations

Figures = dict[str, Figure | Mapping[tuple[str, ...], Figure]]
"""By a metric's name: its value, or its values by their labels."""


class FigureReader:
    """Reads one replica. It remembers the last census, which the next one begins from."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._health = health
        self._daemon = daemon
        daemon.log.timed = True
        self._census: Census | None = None
        self._lock = asyncio.Lock()
        self._figures: Figures = {}
        self._fresh_until_s = 0.0
        self._has_caught_up = False

    async def read(self) -> Figures:
        """All figures, as of a moment ago. Long work is done in parts, with iterations of the replica in between."""
        async with self._lock:
            if self._daemon.now_s() >= self._fresh_until_s:
                self._figures = await self._read()
                self._fresh_until_s = self._daemon.now_s() + FRESH_S
        return self._figures

    async def _read(self) -> Figures:
        daemon, core = self._daemon, self._daemon.core
        found: Figures = {"ready": not unready(core), **self._of_daemon()}
        if core is None:
            return found
        endangered = 0
        for count in core.observer().counts_in_jeopardy(core.machine):
            endangered += count
            await asyncio.sleep(0)
        census = Census(core.machine, self._census, daemon.now_s())
        for _ in census.work():
            await asyncio.sleep(0)
        self._census = census
        found |= self._of_group(core) | _of_objects(core, census) | await _of_backlogs(core, census)
        if core.paxos.leads:
            found["sessions_in_jeopardy"] = endangered
        if daemon.options.metrics_names:
            found |= _named(core, census)
        return found

    def _of_daemon(self) -> Figures:
        daemon, options = self._daemon, self._daemon.options
        facts = self._health.facts()
        problems = Counter(problem.kind for problem in problems_of(facts, time.time()))
        found: Figures = {
            "worries": {(kind,): problems[kind] for kind in ProblemKind},
            "info": {(version(), str(daemon.replica), options.zone): 1},
            "command_seconds": daemon.stopwatch.took,
            "command_waits_seconds": daemon.stopwatch.lasts_s,
            "connections": len(daemon.clients),
            "connections_max": daemon.clients.most,
        }
        if options.database or not options.memory:
            found["sync_seconds"] = daemon.log.took
        if not options.memory:
            found["directory_gone"] = facts["directory_gone"]
            found["disk_used_bytes"] = disk_bytes(options.data_dir)
            found["disk_free_bytes"] = {} if facts["disk_free"] is None else facts["disk_free"]
            found["snapshot_bytes"] = facts["snapshot_bytes"]
        if options.database:
            for name in ("database_synchronous", "database_given_back", "database_renewed"):
                found[name] = facts[name]
        if facts["certificate_ends"] is not None:
            found["certificate_ends_timestamp_seconds"] = facts["certificate_ends"]
        return found

    def _of_group(self, core: Replica) -> Figures:
        paxos, machine = core.paxos, core.machine
        # The group's counters are withheld until it has caught up: they would drop at each start, and jump during
        # replay.
        self._has_caught_up |= not unready(core) and machine.applied >= max(core.replayed, 1)
        counts: Figures = {"elections": paxos.promised.round, "entries": machine.applied}
        refused = {**dict.fromkeys(LIMITS, 0), **core.quotas.refused}
        refused["connections_max"] = self._daemon.clients.times_full
        return {
            **(counts if self._has_caught_up else {}),
            "leads": paxos.leads,
            "has_leader": paxos.leader is not None,
            "members": len(paxos.configuration.members),
            "members_silent": len(self._health.silent()),
            "behind_entries": paxos.told - machine.applied,
            "follower_behind_entries": {(str(member),): count for member, count in paxos.behind().items()},
            "commands_waiting": len(core.clients.pending),
            "sessions": len(machine.sessions),
            "sessions_expired": core.losses.expired,
            "forced": core.losses.forced,
            "deadlocks": core.deadlocks.count,
            "refused": {(limit,): count for limit, count in refused.items()},
        }


def _of_objects(core: Replica, census: Census) -> Figures:
    lengths: Counter[str] = Counter()
    longest: dict[str, int] = defaultdict(int)
    stillest: dict[str, float] = defaultdict(float)
    for line in census.lines:
        lengths[line.call] += line.length
        longest[line.call] = max(longest[line.call], line.length)
        stillest[line.call] = max(stillest[line.call], line.still_s)
    usages = core.machine.registry.usages.values()
    return {
        "objects": {(kind,): count for kind, count in census.kinds.items()},
        "objects_broken": census.broken,
        "waiting_calls": {(call,): count for call, count in lengths.items()},
        "longest_line": {(call,): count for call, count in longest.items()},
        "line_stands_still_seconds": {(call,): still_s for call, still_s in stillest.items()},
        "queued_items": census.items,
        "queued_items_most": census.items_most,
        "unfinished_tasks": census.unfinished,
        "failed_items": census.failed,
        "delayed_items": census.delayed,
        "queued_bytes": sum(usage.bytes for usage in usages),
    }


async def _of_backlogs(core: Replica, census: Census) -> Figures:
    """The greatest ages among all queues but those of failed items, which wait for an operator."""
    oldest_s = unserved_s = 0.0
    for count, (queue, *_) in enumerate(census.backlogs, 1):
        if not queue.name.endswith(FAILED_SUFFIX):
            observer = core.observer()
            oldest_s = max(oldest_s, _oldest_s(core, queue))
            unserved_s = max(unserved_s, observer.ages.unserved_ms(queue, observer.now_ms) / 1000)
        if not count % SLICE:
            await asyncio.sleep(0)
    return {"oldest_item_seconds": oldest_s, "backlog_unserved_seconds": unserved_s}


def _oldest_s(core: Replica, queue: SimpleQueue) -> float:
    observer = core.observer()
    return observer.ages.of_oldest(queue, observer.now_ms).least_ms / 1000 if queue.size else 0.0


def _named(core: Replica, census: Census) -> Figures:
    busiest = {(line.owner.namespace, line.owner.name, line.owner.kind): line for line in census.busiest(NAMED_MAX)}
    holders = {name: census.holder(line.owner) for name, line in busiest.items()}
    fullest = {(one.owner.namespace, one.owner.name, one.owner.kind): one for one in census.fullest(NAMED_MAX)}
    return {
        "object_queued_items": {name: backlog.items for name, backlog in fullest.items()},
        "object_unfinished_tasks": {name: backlog.unfinished for name, backlog in fullest.items()},
        "object_failed_items": {name: backlog.failed for name, backlog in fullest.items()},
        "object_delayed_items": {name: backlog.owner.delayed.size for name, backlog in fullest.items()},
        "object_oldest_item_seconds": {name: _oldest_s(core, backlog.owner) for name, backlog in fullest.items()},
        "object_line": {name: line.length for name, line in busiest.items()},
        "object_stands_still_seconds": {name: line.still_s for name, line in busiest.items()},
        "object_held": {(*name, program): 1 for name, program in holders.items() if program},
    }
