# SPDX-License-Identifier: Apache-2.0
"""Gathers a replica's status. Once a second it logs new and ended problems (`problem_log.py`), notes events for the
page, feeds systemd's watchdog, and triggers the garbage collector.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import defaultdict, deque
from typing import Any, Final

from dthreading.wire.admin.problems import ProblemKind, problems_of
from replicas import __version__
from replicas.daemon.disk.data_directory import disk_bytes, disk_free, is_gone
from replicas.daemon.problem_log import ProblemLog
from replicas.daemon.process.garbage_collector import GarbageCollector
from replicas.daemon.process.log_output import log, notify_supervisor
from replicas.daemon.server import Daemon
from replicas.machine.core import Machine
from replicas.paxos.consensus import Role
from replicas.replica.admin.queries import role_of

__all__ = ["HealthCheck"]

CHECK_S: Final = 1.0

QUIET_ELECTIONS: Final = 5
"""Without a leader a live member is heard several times within this many election timeouts, since all ask for votes."""

RECENT_S: Final = 3600.0
"""How long events and uses of force are reported: an operator who notices their effects looks within the hour."""

EVENTS_MAX: Final = 50
"""Events kept of each kind, so that a thousand lost sessions do not hide the election before them."""


class HealthCheck:
    """The periodic check."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._loop = loop = daemon.loop
        self._problem_log = ProblemLog()
        self._collector = GarbageCollector(loop)
        self._timer: asyncio.TimerHandle | None = None
        self._leader: int | None = None
        self._unbroken: tuple[Machine, int] | None = None
        """The state and `Daemon.faults` when no object was found broken. Saves a scan of all objects each second."""
        self._forced_count, self._forced_at_s = 0, float("-inf")
        """How often operators have used force, and when that was last seen to grow."""
        self._events: dict[str, deque[dict[str, Any]]] = defaultdict(lambda: deque(maxlen=EVENTS_MAX))

    def start(self) -> None:
        self._collector.start()
        self._timer = self._loop.call_later(CHECK_S, self._check)

    def close(self) -> None:
        self._collector.stop()
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        if "WATCHDOG_USEC" in os.environ:  # systemd's WatchdogSec
            notify_supervisor("WATCHDOG=1")
        facts = self._facts()
        if facts["leader"] not in {None, self._leader}:
            self._leader = facts["leader"]
            log.info("%s leads", "this replica" if self._leader == facts["replica"] else f"replica {self._leader}")
            self._note("election", f"replica {self._leader} leads")
        problems = list(problems_of(facts, time.time()))
        begun, over = self._problem_log.update(int(self._loop.time() * 1000), problems, facts.get("ids", ()))
        for line in begun:
            log.warning("%s", line)
            self._note("worry", line)
        for line in over:
            log.info("%s", line)
            self._note("over", line)
        while (core := self._daemon.core) is not None and core.losses.latest:
            self._note(*core.losses.latest.popleft())
        self._collector.search_if_due()
        self._timer = self._loop.call_later(CHECK_S, self._check)

    def _note(self, kind: str, text: str, namespace: str = "") -> None:
        self._events[kind].append({"at": time.time(), "kind": kind, "text": text, "namespace": namespace})

    def timeline(self) -> list[dict[str, Any]]:
        """The events of the last hour, the latest first."""
        since_s = time.time() - RECENT_S
        recent = (event for events in self._events.values() for event in events if event["at"] > since_s)
        return sorted(recent, key=lambda event: event["at"], reverse=True)

    def status(self) -> dict[str, Any]:
        """What `dthreading status` shows of this replica: the facts, and what is too costly to gather each second."""
        options, storage, core = self._daemon.options, self._daemon.storage, self._daemon.core
        keys = self._daemon.credentials.keys
        assert storage.identity is not None
        return {
            **({} if core is None else core.status()),
            "incarnation": storage.identity.incarnation,
            "zone": options.zone,
            "version": __version__,
            "shows": True,  # release 0.3.0 asks only such replicas for the overview
            "serves_page": options.page is not None,
            "durable": bool(options.database) or not options.memory,
            "disk_bytes": 0 if options.memory else disk_bytes(options.data_dir),
            "log_bytes": storage.log_bytes,
            "revoked": sorted(keys.revoked) if keys is not None and keys.all else None,
            **self.facts(),
        }

    def facts(self) -> dict[str, Any]:
        """The facts behind the problems. A silent member counts only once it is logged, since every start has a short
        silence.
        """
        facts = self._facts()
        logged = [
            member for member in facts["silent"] if self._problem_log.has_logged(ProblemKind.MEMBER_SILENT, member)
        ]
        return {**facts, "silent": logged}

    def _facts(self) -> dict[str, Any]:
        daemon, options, core, join = self._daemon, self._daemon.options, self._daemon.core, self._daemon.join_request
        snapshot, ends_s = daemon.storage.snapshot, daemon.credentials.ends_s
        facts: dict[str, Any] = {
            "address": str(options.address),
            "directory": "" if options.memory else os.fsencode(options.data_dir).decode("utf-8", "backslashreplace"),
            "directory_gone": not options.memory and is_gone(options.data_dir),
            "disk_free": None if options.memory else disk_free(options.data_dir),
            "snapshot_bytes": snapshot.size if snapshot is not None else 0,
            **self._membership(),
            "linked": [replica for replica in daemon.peers.linked if replica not in daemon.peers.refusing],
            "silent": list(self.silent().items()),
            "sought": daemon.sought,
            **daemon.about_database(),
            "certificate_ends": None if ends_s == float("inf") else ends_s,
            "credentials_error": daemon.credentials.error,
        }
        if core is None:
            return facts | ({} if join is None else {"hindrance": join.hindrance, "disk_lost": join.disk_lost})
        if core.losses.forced != self._forced_count:
            self._forced_count, self._forced_at_s = core.losses.forced, self._loop.time()
        facts["forced"] = core.losses.last_forced if self._loop.time() < self._forced_at_s + RECENT_S else ""
        facts["deadlocks"] = core.deadlocks.shown()
        facts["in_reach"] = len(core.servers) - len(facts["silent"])
        state = core.machine, daemon.faults
        facts["broken"] = 0 if state == self._unbroken else core.machine.describe("status")["broken"]
        self._unbroken = None if facts["broken"] else state
        return facts

    def _membership(self) -> dict[str, Any]:
        options, core = self._daemon.options, self._daemon.core
        if core is None:
            role, servers = "joining" if options.join else "forming", list(map(str, options.cluster))
            return {"replica": options.replica, "role": role, "leader": None, "cluster": "", "servers": servers}
        paxos = core.paxos
        return {
            "replica": paxos.replica,
            "role": role_of(paxos),
            "leader": paxos.leader,
            "cluster": paxos.configuration.cluster,
            "servers": list(core.servers),
            "ids": [member.id for member in paxos.configuration.members],
        }

    def silent(self) -> dict[int, str]:
        """The members that this replica gets no messages from, and their addresses."""
        core, peers = self._daemon.core, self._daemon.peers
        if core is None or core.paxos.role is Role.LEARNER or not core.paxos.has_peers:
            return {}
        paxos = core.paxos
        # A stopped process keeps its connections, so a link proves nothing. But live members answer their leader and,
        # while there is none, talk to all.
        heard = {paxos.replica, *peers.linked} - peers.refusing - set(paxos.silent())
        if paxos.leader is None:
            heard -= peers.quiet(QUIET_ELECTIONS * self._daemon.options.election_ms)
        return {member.id: member.address for member in paxos.configuration.members if member.id not in heard}
