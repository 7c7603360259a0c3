# SPDX-License-Identifier: Apache-2.0
"""Decides when a replica is ready, and reports its start to whoever waits for it: on standard output and to systemd.

A replica is ready when it can answer calls. But its starter may be waiting to start the next member, so one that lacks
the others reports its start too, and says that calls wait. /readyz makes no such exception.
"""

from __future__ import annotations

import sys
from typing import Final

from replicas.daemon.process.log_output import log, notify_supervisor, say
from replicas.daemon.server import Daemon
from replicas.paxos.consensus import Role
from replicas.replica.core import Replica

__all__ = ["Readiness", "unready"]

BEHIND_MAX: Final = 1000
"""Entries that a replica may have yet to apply and be ready: a busy group makes as many in the time of a few
heartbeats."""

POLL_S: Final = 0.02
"""How often a starting replica checks whether it is ready."""

PROGRESS_S: Final = 2.0
"""How often it reports its progress."""

EXTENSION_S: Final = 90
"""How long systemd is asked to wait after each report: its default timeout for a start."""

LEADERLESS_S: Final = 30.0
"""How long it waits for members that accept connections and do not answer. They may be replaying their logs."""


def unready(core: Replica | None) -> str:
    """Why clients should not be sent here; "" if the replica is ready."""
    if core is None:
        return "it is in no group yet"
    paxos = core.paxos
    if paxos.role is Role.LEARNER:
        return "it is no member of the group"
    if paxos.leader is None:
        return "it hears no leader"
    behind = paxos.told - core.machine.applied
    if behind > BEHIND_MAX:
        return f"it has {behind} log entries to catch up with"
    return "" if core.machine.ballot_in_force == paxos.ballot else "it has not applied the leader's first entry"


class Readiness:
    """Follows a replica's start until it is ready."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._loop = daemon.loop
        self._applied_s = self._loop.time()
        """When it last applied an entry."""
        self._progress_s = self._applied_s + PROGRESS_S
        self._status = ""
        self._has_reported = False

    def start(self) -> None:
        """Call after the daemon's `start`, and before the iteration in which it replays its log."""
        if self._daemon.core is not None:
            # A replay is one iteration, in which no timer runs.
            self._daemon.core.after_entry = self._on_entry
        self._check()

    def _on_entry(self) -> None:
        self._applied_s = self._loop.time()
        self._report_progress()

    def _check(self) -> None:
        if self._daemon.stopping.is_set():
            return
        core = self._daemon.core
        why = unready(core)
        if not self._has_reported and (not why or self._lacks_others()):
            self._report_start(why)
        elif not why:
            log.info("calls can be answered now")
            notify_supervisor(f"STATUS={self._line()}")
        elif not self._has_reported:
            self._report_progress()
        if why:
            self._loop.call_later(PROGRESS_S if self._has_reported else POLL_S, self._check)

    def _lacks_others(self) -> bool:
        """Whether it is a member that cannot become ready until other members, or its database, are started."""
        daemon, core = self._daemon, self._daemon.core
        if core is None:
            return bool(daemon.replica)  # a founder
        paxos = core.paxos
        if paxos.role is Role.LEARNER or paxos.leader is not None or core.machine.applied < paxos.chosen:
            return False
        running = set(paxos.configuration.ids) - daemon.peers.absent
        has_waited = self._loop.time() > self._applied_s + LEADERLESS_S
        return (
            has_waited
            or len(running) < paxos.configuration.quorum
            or bool(daemon.about_database().get("database_trouble"))
        )

    def _report_progress(self) -> None:
        if self._loop.time() < self._progress_s:
            return
        self._progress_s = self._loop.time() + PROGRESS_S
        core, join = self._daemon.core, self._daemon.join_request
        if core is None and join is not None:
            whom = ", ".join(map(str, self._daemon.options.join))
            status = join.hindrance or f"asking {whom} to be let into the group"
        elif core is not None and core.machine.applied < core.paxos.told:
            status = f"applying the log: at entry {core.machine.applied} of {core.paxos.told}"
            if status != self._status:
                log.info("%s", status)
        else:
            status = unready(core)
        self._status = status
        notify_supervisor(f"EXTEND_TIMEOUT_USEC={EXTENSION_S * 1_000_000}\nSTATUS={status}")

    def _report_start(self, why_unready: str) -> None:
        self._has_reported = True
        core = self._daemon.core
        if core is not None and core.after_entry == self._on_entry:  # else a trace has taken it over
            core.after_entry = None
        line = self._line() + (why_unready and f"; calls wait for the rest of the group, since {why_unready}")
        say(line, sys.stdout)
        log.info("%s", line)
        notify_supervisor(f"READY=1\nSTATUS={line}")

    def _line(self) -> str:
        daemon, options = self._daemon, self._daemon.options
        where = "in memory only" if options.memory else f"durable in {options.data_dir}"
        if database := daemon.about_database().get("database"):
            where = f"durable in the database {database}"
        of = len(options.cluster) if daemon.core is None else len(daemon.core.servers)
        who = f"replica {daemon.replica}{' of' if daemon.replica <= of else ', one of'} {of}"
        return f"dthreading-server ready: {who} at {options.address}, {where}"
