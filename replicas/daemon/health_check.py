# SPDX-License-Identifier: Apache-2.0
"""Checks this replica and its group once a second: gathers the facts behind its worries, logs them (`worry_log.py`),
keeps the last hour's events, feeds systemd's watchdog, and triggers the garbage collector.
"""

from __future__ import annotations

import os
import time
from collections import defaultdict, deque
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.worries import Kind, Worry, worries_of
from replicas.daemon import status_report
from replicas.daemon.garbage_collector import GarbageCollector
from replicas.daemon.log_output import log, notify_supervisor
from replicas.daemon.worry_log import WorryLog
from replicas.paxos.consensus import Role

if TYPE_CHECKING:
    import asyncio

    from replicas.daemon.entering.gatekeeper import Gatekeeper
    from replicas.machine.core import Machine

__all__ = ["HealthCheck"]

LOOK_S: Final = 1.0

QUIET_ELECTIONS: Final = 5
"""Without a leader a live member is heard several times within this many election timeouts, since all ask for votes."""

RECENT_S: Final = 3600.0
"""How long events and uses of force are reported: whoever notices their effects looks within the hour."""

EVENTS_MAX: Final = 50
"""Events kept of each kind, so that a thousand lost sessions do not hide the election before them."""


class HealthCheck:
    """The periodic check."""

    def __init__(self, daemon: Gatekeeper, loop: asyncio.AbstractEventLoop) -> None:
        self._daemon = daemon
        self._loop = loop
        self._outages = WorryLog()
        self._collector = GarbageCollector(loop)
        self._timer: asyncio.TimerHandle | None = None
        self._leader: int | None = None
        self._whole: Machine | None = None
        """The state, if none of its objects is known to be broken. Saves a scan of all objects each second."""
        self._forced = 0, float("-inf")
        """How often operators have used force, and when that was last seen to grow."""
        self._events: dict[str, deque[dict[str, Any]]] = defaultdict(lambda: deque(maxlen=EVENTS_MAX))

    def start(self) -> None:
        """Start checking."""
        self._collector.start()
        self._plan()

    def _plan(self) -> None:
        self._timer = self._loop.call_later(LOOK_S, self._look)

    def stop(self) -> None:
        """Stop checking."""
        self._collector.stop()
        if self._timer is not None:
            self._timer.cancel()

    def broke(self) -> None:
        """An object was put into quarantine."""
        self._whole = None

    def _look(self) -> None:
        if "WATCHDOG_USEC" in os.environ:  # systemd's WatchdogSec
            notify_supervisor(os.environ, "WATCHDOG=1")
        facts = self._facts()
        if facts["leader"] not in {None, self._leader}:
            self._leader = facts["leader"]
            log.info("%s leads", "this replica" if self._leader == facts["replica"] else f"replica {self._leader}")
            self._note("election", f"replica {self._leader} leads")
        worries = list(worries_of(facts, time.time()))
        begun, over = self._outages.look(int(self._loop.time() * 1000), worries, facts.get("ids", ()))
        for line in begun:
            log.warning("%s", line)
            self._note("worry", line)
        for line in over:
            log.info("%s", line)
            self._note("over", line)
        while (core := self._daemon.core) is not None and core.losses.latest:
            self._note(*core.losses.latest.popleft())
        self._collector.look()
        self._plan()

    def _note(self, kind: str, text: str, namespace: str = "") -> None:
        self._events[kind].append({"at": time.time(), "kind": kind, "text": text, "namespace": namespace})

    def timeline(self) -> list[dict[str, Any]]:
        """The events of the last hour, the latest first."""
        since_s = time.time() - RECENT_S
        recent = (event for events in self._events.values() for event in events if event["at"] > since_s)
        return sorted(recent, key=lambda event: event["at"], reverse=True)

    def worries(self) -> list[Worry]:
        """The present worries."""
        return list(worries_of(self.facts(), time.time()))

    def facts(self) -> dict[str, Any]:
        """The facts behind the worries. A silent member counts only once it is logged, since every start has a short
        silence.
        """
        facts = self._facts()
        told = [member for member in facts["silent"] if self._outages.has_told(Kind.MEMBER_SILENT, member)]
        return {**facts, "silent": told}

    def _facts(self) -> dict[str, Any]:
        daemon, core, asking = self._daemon, self._daemon.core, self._daemon.join_request
        ends_s = daemon.peers.credentials.ends_s
        facts = {
            **status_report.situation(daemon.options, daemon.storage, core),
            "linked": [replica for replica in daemon.peers.linked if replica not in daemon.peers.refusing],
            "silent": list(self.silent().items()),
            "sought": daemon.sought,
            **daemon.about_database(),
            "certificate_ends": None if ends_s == float("inf") else ends_s,
        }
        if core is None:
            return facts | ({} if asking is None else {"hindrance": asking.hindrance, "disk_lost": asking.disk_lost})
        if core.losses.forced != self._forced[0]:
            self._forced = core.losses.forced, self._loop.time()
        facts["forced"] = core.losses.last_forced if self._loop.time() < self._forced[1] + RECENT_S else ""
        facts["deadlocks"] = core.deadlocks.shown()
        facts["in_reach"] = len(core.servers) - len(facts["silent"])
        facts["broken"] = 0 if core.machine is self._whole else core.machine.describe("status")["broken"]
        self._whole = None if facts["broken"] else core.machine
        return facts

    def silent(self) -> dict[int, str]:
        """The members that this one does not hear, and their addresses."""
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
