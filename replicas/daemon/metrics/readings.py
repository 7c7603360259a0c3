# SPDX-License-Identifier: Apache-2.0
"""Lists all metrics in the table `METRICS`, and reads their present values, which are called *figures*.

docs/metrics.md has the same rows as the table, and deploy/alerts.yaml has the thresholds. Users' dashboards and alerts
depend on the names, so a released name never changes. In those names, a *line* is the queue of calls that wait at one
object, which *stands still* while it does not advance, and `worries` counts problems.

Reading the figures never changes the replicated state. The figures of objects come from a *census*, a walk over all
objects. It is done in slices, so that the replica serves its clients in between.
"""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import fields
from enum import Enum
from heapq import nlargest
from operator import itemgetter
from typing import Final, NamedTuple

from dthreading.wire.admin.problems import ProblemKind, problems_of
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from replicas.daemon.disk.data_directory import disk_bytes
from replicas.daemon.process.clocks import Durations
from replicas.daemon.process.distribution import version
from replicas.daemon.readiness import why_unready
from replicas.machine.reports.metrics import NAMED_MAX, SLICE, Census
from replicas.replica.clients.quota_limits import QuotaLimits
lazy from dthreading.wire.admin.answers import ShownRates
lazy from dthreading.wire.admin.status import ReplicaStatus
lazy from replicas.daemon.health_check import HealthCheck
lazy from replicas.daemon.server import Daemon
lazy from replicas.machine.core import Machine
lazy from replicas.objects.base import Replicated
lazy from replicas.objects.queues.simple_queue import SimpleQueue
lazy from replicas.replica.core import Replica

# --- reading the values

LIMITS: Final = ("sessions_max", *(limit.name for limit in fields(QuotaLimits)))
"""The limits whose refusals are counted. Each is reported from 0, or a monitoring system would miss its first rise."""

FRESH_S: Final = 1.0
"""Figures are cached for this long, so that many scrapers cost no more than one."""

_RATES: Final = ("puts", "finishes", "failures")

type Figure = float | Durations

type Figures = dict[str, Figure | Mapping[tuple[str, ...], Figure]]
"""By a metric's name, either its value or its values by their labels."""


class MetricsReader:
    """Reads the figures of one replica. It keeps the last census, to see for how long waiters have not advanced."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._health = health
        self._daemon = daemon
        daemon.log.timed = True  # syncs are timed only if somebody reads the durations
        self._census: Census | None = None
        daemon.on_state_discarded.append(self._forget_census)
        self._lock = asyncio.Lock()  # concurrent scrapers wait for one reading
        self._figures: Figures = {}
        self._fresh_until_s = 0.0
        self._has_caught_up = False  # once set, the group's counters are always reported

    async def read(self) -> Figures:
        """Returns all figures, which are cached for `FRESH_S`. Long scans yield to the event loop between slices."""
        async with self._lock:
            if self._daemon.now_s() >= self._fresh_until_s:
                self._figures = await self._read_uncached()
                self._fresh_until_s = self._daemon.now_s() + FRESH_S
        return self._figures

    async def _read_uncached(self) -> Figures:
        daemon = self._daemon
        core = daemon.core
        is_ready = not why_unready(core, disk_hangs=daemon.log.hangs)
        figures: Figures = {"ready": is_ready, **self._daemon_figures()}
        if core is None:
            return figures
        in_jeopardy = await _count_in_jeopardy(core)
        census = await self._take_census(core)
        if _is_caught_up(core):
            self._has_caught_up = True
        if self._has_caught_up:  # before that, these counters would drop at each start, and jump during the replay
            figures |= {"elections": core.paxos.promised.round, "entries": core.machine.applied}
        figures |= self._group_figures(core)
        figures |= _object_figures(core, census)
        figures |= await _backlog_figures(core, census)
        totals = core.observer().ages.rates.totals
        figures |= {f"queue_{what}": totals[what] for what in _RATES}
        leaderless_s = await _longest_leaderless(core, census)
        figures["leaderless_seconds"] = max(leaderless_s.values(), default=0.0)
        if core.paxos.leads:  # only the leader knows the leases
            figures["sessions_in_jeopardy"] = in_jeopardy
        if daemon.options.metrics_names:
            figures |= _named_figures(core, census)
            figures |= await _named_rates(core)
            figures["object_leaderless_seconds"] = leaderless_s
        return figures

    async def _take_census(self, core: Replica) -> Census:
        """Walks over all objects, one slice in each iteration of the event loop."""
        census = Census(core.machine, self._census, self._daemon.now_s())
        for _ in census.work():
            await asyncio.sleep(0)
        if census.state is core.machine:  # a snapshot may have replaced it meanwhile
            self._census = census
        return census

    def _forget_census(self, discarded: Machine) -> None:
        """Drops the census of a state that a snapshot has replaced, so that this state can be freed."""
        if self._census is not None and self._census.state is discarded:
            self._census = None

    def _daemon_figures(self) -> Figures:
        """The figures of the process and its storage, which exist even before it has joined a group."""
        daemon = self._daemon
        options = daemon.options
        facts = self._health.facts()
        problems = Counter(problem.kind for problem in problems_of(facts, time.time()))
        figures: Figures = {
            "worries": {(kind,): problems[kind] for kind in ProblemKind},
            "info": {(version(), str(daemon.replica), options.zone): 1},
            "command_seconds": daemon.stopwatch.took,
            "command_waits_seconds": daemon.stopwatch.elapsed_s,
            "snapshot_unproven": bool(facts.get("snapshot_unproven")),
            "connections": len(daemon.clients),
            "connections_max": daemon.clients.connections_max,
        }
        figures |= self._storage_figures(facts)
        if facts["certificate_ends"] is not None:
            figures["certificate_ends_timestamp_seconds"] = facts["certificate_ends"]
        return figures

    def _storage_figures(self, facts: ReplicaStatus) -> Figures:
        """The figures of the data directory or the database; none if the log is only in memory."""
        options = self._daemon.options
        has_directory = not options.memory  # with a database, the replica's own storage is in memory too
        figures: Figures = {}
        if options.database or has_directory:
            figures["sync_seconds"] = self._daemon.log.took
        if has_directory:
            figures["directory_gone"] = facts["directory_gone"]
            figures["disk_used_bytes"] = disk_bytes(options.data_dir)
            if facts["disk_free"] is None:
                figures["disk_free_bytes"] = {}  # a metric without a sample
            else:
                figures["disk_free_bytes"] = facts["disk_free"]
            figures["snapshot_bytes"] = facts["snapshot_bytes"]
        if options.database:
            for name in ("database_synchronous", "database_given_back", "database_renewed"):
                figures[name] = facts[name]
        return figures

    def _group_figures(self, core: Replica) -> Figures:
        """The figures of consensus, sessions and quotas."""
        paxos = core.paxos
        machine = core.machine
        refused = {**dict.fromkeys(LIMITS, 0), **core.quotas.refused}
        refused["connections_max"] = self._daemon.clients.times_full
        return {
            "leads": paxos.leads,
            "has_leader": paxos.leader is not None,
            "members": len(paxos.configuration.members),
            "members_silent": len(self._health.silent()),
            "behind_entries": paxos.known_chosen - machine.applied,
            "follower_behind_entries": {(str(member),): count for member, count in paxos.behind().items()},
            "commands_waiting": len(core.clients.pending),
            "sessions": len(machine.sessions),
            "sessions_expired": core.losses.expired,
            "sessions_expired_holding": core.losses.expired_holding,
            "forced": core.losses.forced,
            "deadlocks": core.deadlocks.count,
            "refused": {(limit,): count for limit, count in refused.items()},
        }


def _is_caught_up(core: Replica) -> bool:
    """Whether the replica is ready, has replayed its log, and has applied at least one entry."""
    has_replayed = core.machine.applied >= max(core.shell.recovered_slot, 1)
    return has_replayed and not why_unready(core)


async def _count_in_jeopardy(core: Replica) -> int:
    """Counts the sessions that have been silent for half their lease, one slice in each iteration of the loop."""
    total = 0
    for count in core.observer().counts_in_jeopardy(core.machine):
        total += count
        await asyncio.sleep(0)
    return total


def _object_figures(core: Replica, census: Census) -> Figures:
    """The totals over all objects. Waiting calls are grouped by the operation that they wait in."""
    lengths: Counter[str] = Counter()
    longest: dict[str, int] = defaultdict(int)
    longest_still_s: dict[str, float] = defaultdict(float)
    for report in census.wait_queues:
        lengths[report.call] += report.length
        if report.has_standbys:
            continue
        longest[report.call] = max(longest[report.call], report.length)
        longest_still_s[report.call] = max(longest_still_s[report.call], report.still_s)
    usages = core.machine.registry.usages.values()
    return {
        "objects": {(kind,): count for kind, count in census.kinds.items()},
        "objects_broken": census.broken,
        "waiting_calls": {(call,): count for call, count in lengths.items()},
        "longest_line": {(call,): count for call, count in longest.items()},
        "line_stands_still_seconds": {(call,): still_s for call, still_s in longest_still_s.items()},
        "queued_items": census.items,
        "queued_items_most": census.items_most,
        "unfinished_tasks": census.unfinished,
        "failed_items": census.failed,
        "delayed_items": census.delayed,
        "kept_results": census.results,
        "queued_bytes": sum(usage.bytes for usage in usages),
    }


async def _backlog_figures(core: Replica, census: Census) -> Figures:
    """The maximum of each age over all queues. Queues of failed items are left out: they wait for an operator."""
    oldest_s = 0.0
    unserved_s = 0.0
    stalled_s = 0.0
    block_s = 0.0
    held_s = 0.0
    for count, backlog in enumerate(census.backlogs, 1):
        queue = backlog.owner
        if not queue.name.endswith(FAILED_SUFFIX):
            observer = core.observer()  # anew for each queue, since time passes between the slices
            oldest_s = max(oldest_s, _oldest_s(core, queue))
            unserved_s = max(unserved_s, observer.ages.unserved_ms(queue, observer.now_ms) / 1000)
            stalled_s = max(stalled_s, observer.ages.stalled_ms(queue, observer.now_ms) / 1000)
            block_s = max(block_s, observer.ages.oldest_block_ms(queue, observer.now_ms) / 1000)
            held_s = max(held_s, observer.ages.held_ms(queue, observer.now_ms) / 1000)
        if count % SLICE == 0:
            await asyncio.sleep(0)
    return {
        "oldest_item_seconds": oldest_s,
        "oldest_in_lane_seconds": held_s,
        "backlog_unserved_seconds": unserved_s,
        "backlog_stalled_seconds": stalled_s,
        "oldest_block_seconds": block_s,
    }


def _oldest_s(core: Replica, queue: SimpleQueue) -> float:
    """A lower bound of the age of the queue's oldest item; 0 if the queue is empty."""
    observer = core.observer()
    return observer.ages.of_oldest(queue, observer.now_ms).least_ms / 1000


def _stalled_s(core: Replica, queue: SimpleQueue) -> float:
    """Returns for how long none of the queue's waiting items was taken, whether it has consumers or not."""
    if queue.name.endswith(FAILED_SUFFIX):
        return 0.0
    observer = core.observer()
    return observer.ages.unmoved(queue, observer.now_ms).least_ms / 1000


async def _longest_leaderless(core: Replica, census: Census) -> dict[tuple[str, ...], float]:
    """Returns, by their labels, how long the `NAMED_MAX` longest leaderless elections have had no leader."""
    longest: list[tuple[tuple[str, ...], float]] = []
    for start in range(0, len(census.leaderless), SLICE):
        observer = core.observer()
        for election in census.leaderless[start : start + SLICE]:
            labels = election.namespace, election.name, election.short_class_name
            longest.append((labels, observer.ages.of_vacancy(election, observer.now_ms).least_ms / 1000))
        longest = nlargest(NAMED_MAX, longest, key=itemgetter(1))
        await asyncio.sleep(0)
    return dict(longest)


async def _named_rates(core: Replica) -> Figures:
    """The rates of the `NAMED_MAX` most active queues. They need not be the fullest, since workers may keep up."""
    active = core.observer().ages.rates.active()
    busiest: list[tuple[tuple[str, ...], ShownRates]] = []
    for start in range(0, len(active), SLICE):
        observer, machine = core.observer(), core.machine
        for number in active[start : start + SLICE]:
            queue = machine.registry.numbers.get(number)
            rates = observer.ages.rates.of_queue(number, machine.queue_counts, observer.now_ms)
            if queue is not None and rates:
                busiest.append((_labels(queue), rates))
        busiest = nlargest(NAMED_MAX, busiest, key=lambda row: sum(row[1][what] for what in _RATES))
        await asyncio.sleep(0)
    return {f"object_{what}_last_minute": {key: rates[what] for key, rates in busiest} for what in _RATES}


def _labels(obj: Replicated) -> tuple[str, ...]:
    return obj.namespace, obj.name, obj.kind


def _named_figures(core: Replica, census: Census) -> Figures:
    """The figures of the busiest and the fullest objects, for `--metrics-names`."""
    busiest = {_labels(report.owner): report for report in census.busiest(NAMED_MAX)}
    holders = {key: census.holders(report.owner) for key, report in busiest.items()}
    fullest = {_labels(backlog.owner): backlog for backlog in census.fullest()}
    return {
        "object_queued_items": {key: backlog.items for key, backlog in fullest.items()},
        "object_unfinished_tasks": {key: backlog.unfinished for key, backlog in fullest.items()},
        "object_failed_items": {key: backlog.failed for key, backlog in fullest.items()},
        "object_delayed_items": {key: backlog.owner.contents.delayed.size for key, backlog in fullest.items()},
        "object_oldest_item_seconds": {key: _oldest_s(core, backlog.owner) for key, backlog in fullest.items()},
        "object_stalled_seconds": {key: _stalled_s(core, backlog.owner) for key, backlog in fullest.items()},
        "object_line": {key: report.length for key, report in busiest.items()},
        "object_stands_still_seconds": {key: line.still_s for key, line in busiest.items() if not line.has_standbys},
        "object_held": {(*key, program): 1 for key, programs in holders.items() for program in programs},
    }


# --- the table of metrics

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
    _gauge("behind_entries", "committed log entries that this replica has yet to apply"),
    _gauge("follower_behind_entries", "on the leader: committed log entries that a follower lacks", ("follower",)),
    _histogram("command_seconds", "time from arrival until applied, for a sample of commands"),
    _gauge("command_waits_seconds", "how long the sampled command has waited"),
    _gauge("commands_waiting", "commands of this replica's clients that are not yet applied"),
    _histogram("sync_seconds", "time to write the log to disk or database"),
    _gauge("database_synchronous", "1 if the database's commits wait for a standby"),
    _counter("database_given_back", "times that the leader wrote back commits that the database had lost"),
    _counter("database_renewed", "times that all sessions ended because the database may have lost commits"),
    _gauge("directory_gone", "1 if the data directory was removed or replaced, or has lost a file"),
    _gauge("disk_free_bytes", "free space for the data directory"),
    _gauge("disk_used_bytes", "size of the data directory"),
    _gauge("snapshot_bytes", "size of the newest snapshot"),
    _gauge("snapshot_unproven", "1 if the last trial load of a snapshot could not be completed"),
    _gauge("certificate_ends_timestamp_seconds", "when the replica's certificate expires"),
    _gauge("connections", "connected clients and operators"),
    _gauge("connections_max", "the value of --connections-max"),
    _gauge("sessions", "open sessions in the group"),
    _gauge("sessions_in_jeopardy", "on the leader: sessions silent for half their lease"),
    _counter("sessions_expired", "sessions whose lease expired or whose process died"),
    _counter("sessions_expired_holding", "expired sessions that held a lock, a job or anything else"),
    _counter("forced", "operators' commands that used --force"),
    _counter("deadlocks", "deadlocks found"),
    _counter("refused", "refused calls, by limit", ("limit",)),
    _gauge("objects", "objects in the group", ("kind",)),
    _gauge("objects_broken", "objects that a bug in dthreading has made unusable"),
    _gauge("waiting_calls", "calls that are waiting, on all objects", ("call",)),
    _gauge("longest_line", "calls in the longest wait queue", ("call",)),
    _gauge("line_stands_still_seconds", "longest time that a current wait queue has not advanced", ("call",)),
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
    _counter("queue_finishes", "finished items in all queues"),
    _counter("queue_failures", "failures in all queues"),
    _gauge("leaderless_seconds", "longest time that an Election has had no leader"),
    _gauge("object_line", "with --metrics-names: waiting calls in the 20 stuck or longest wait queues", _OBJECT),
    _gauge("object_stands_still_seconds", "how long each wait queue in object_line has not advanced", _OBJECT),
    _gauge(
        "object_held",
        "1 for each program that holds an object in object_line, up to 100 per object",
        (*_OBJECT, "program"),
    ),
    _gauge("object_queued_items", "with --metrics-names: items in each of the 20 fullest queues", _OBJECT),
    _gauge("object_unfinished_tasks", "unfinished items of each queue in object_queued_items", _OBJECT),
    _gauge("object_failed_items", "failed items of each queue in object_queued_items", _OBJECT),
    _gauge("object_delayed_items", "delayed items of each queue in object_queued_items", _OBJECT),
    _gauge(
        "object_oldest_item_seconds", "age of the oldest waiting item of each queue in object_queued_items", _OBJECT
    ),
    _gauge(
        "object_stalled_seconds", "how long no waiting item was taken from each queue in object_queued_items", _OBJECT
    ),
    _gauge("object_puts_last_minute", "with --metrics-names: puts of the 20 most active queues", _OBJECT),
    _gauge("object_finishes_last_minute", "finished items of each queue in object_puts_last_minute", _OBJECT),
    _gauge("object_failures_last_minute", "failures of each queue in object_puts_last_minute", _OBJECT),
    _gauge("object_leaderless_seconds", "with --metrics-names: the 20 Elections longest without a leader", _OBJECT),
)
