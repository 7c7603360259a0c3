# SPDX-License-Identifier: Apache-2.0
"""Builds the JSON document that the page and `dthreading top` show, from the same queries that `dthreading status`,
`locks` and `why` send to the members.

Work is done in rounds. Within one, each query is asked and each document is made only once, however many viewers
there are.
"""

from __future__ import annotations

import asyncio
import json
import shlex
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from dthreading.wire.admin.deadlocks import ShownDeadlock
from dthreading.wire.admin.listing import (
    backlog_of,
    by_urgency,
    chain_of,
    command_of,
    holders_of,
    is_unserved,
    own_line,
    state_of,
)
from dthreading.wire.admin.problems import ProblemKind, partial_revocations, problems_of
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.server import Daemon
from replicas.daemon.sockets.admin_client import MemberClient

__all__ = ["Overview", "PageQuery"]

ROUND_S: Final = 2.0
ROUND_S_MAX: Final = 20.0
"""The bounds of a round's length, which grows with the last round's work: viewers wait, so that clients do not."""

WORK_PER_S: Final = 20
"""The budget, in queries a second; a document counts as `DOCUMENT_WORK`. That is below a hundredth of a core."""

DOCUMENT_WORK: Final = 10

IDLE_S: Final = 10.0
"""How long after the last round the connections to the members are closed."""

LISTED_MAX: Final = 50
"""The most objects, and sessions in jeopardy, that are listed. Others are found by typing their name."""

STUCK_MAX: Final = 3
"""The most objects with blocked waiters that are shown in detail."""

LOCATED_MAX: Final = 16
"""The most threads whose stacks are fetched for one document."""

PATIENCE_S: Final = 0.3
"""How long a document waits for programs and other members. Later answers go into the next one."""

PLACES_MAX: Final = 8
"""The most stack frames that are kept of a thread; our clients send no more."""


class PageQuery(NamedTuple):
    """What a viewer wants to see."""

    part: str = ""
    """A part of the objects' names to filter by."""
    namespaces: tuple[str, ...] = ()
    """Patterns of the namespaces that the viewer may see; empty: all."""
    opened: tuple[str, ...] = ()
    """The namespace and name of an object to show in detail."""


class Overview:
    """Makes the documents, and caches them for a round."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._health = health
        self._loop = loop = daemon.loop
        self._own = str(daemon.options.address)
        self._members = MemberClient(self._own, daemon.clients, loop)
        self._round: dict[object, asyncio.Task[Any]] = {}
        self._last_round: dict[object, asyncio.Task[Any]] = {}
        self._idle: asyncio.TimerHandle | None = None
        self.ends_s = 0.0
        """When this round is over, by the loop's clock."""

    async def document(self, view: PageQuery) -> bytes:
        """The document for this view, as one line of JSON."""
        if self._loop.time() >= self.ends_s:
            work = sum(DOCUMENT_WORK if isinstance(key, PageQuery) else 1 for key in self._round)
            lasts_s = min(max(ROUND_S, work / WORK_PER_S), ROUND_S_MAX)
            self._last_round, self._round, self.ends_s = self._round, {}, self._loop.time() + lasts_s
            if self._idle is not None:
                self._idle.cancel()
            self._idle = self._loop.call_later(lasts_s + IDLE_S, self.close)
        line: bytes = await asyncio.shield(self._once(view, lambda: self._make(view)))
        return line

    def close(self) -> None:
        """Drops the cache and the connections, until the next viewer comes."""
        self._round, self._last_round = {}, {}
        self._members.close()

    def _once(self, key: object, make: Callable[[], Coroutine[Any, Any, Any]]) -> asyncio.Task[Any]:
        if key not in self._round:
            self._round[key] = self._loop.create_task(make())
            # Its awaiters report its error. An exception that nobody retrieves would end the replica.
            self._round[key].add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._round[key]

    def _ask(self, *query: Any) -> asyncio.Task[Any]:
        return self._once(query, lambda: self._members.ask(*query))

    async def _latest(self, tasks: dict[Any, asyncio.Task[Any]]) -> dict[Any, Any]:
        """The tasks' results by key, or else those of the last round, so that a stalled member delays nobody."""
        if waiting := [task for task in tasks.values() if not task.done()]:
            await asyncio.wait(waiting, timeout=PATIENCE_S)
        found = {key: task if task.done() else self._last_round.get(key) for key, task in tasks.items()}
        return {key: task.result() for key, task in found.items() if task is not None and task.done()}

    async def _statuses(self) -> dict[str, dict[str, Any]]:
        """The statuses of this replica and the members that answer, by address: the leader's first, then this one's."""
        own = await self._ask(self._own, "status")
        if own is None or not own["cluster"]:
            raise ConnectionError("this replica is in no group yet")
        away = {own["replica"], *self._health.silent()}
        others = [address for address, replica in zip(own["servers"], own["ids"], strict=True) if replica not in away]
        said = await self._latest({(address, "status"): self._ask(address, "status") for address in others})
        statuses = {self._own: own} | {address: status for (address, _), status in said.items() if status}
        return dict(sorted(statuses.items(), key=lambda each: each[1]["replica"] != own["leader"]))

    async def _listed(self, statuses: dict[str, dict[str, Any]], *query: Any) -> Any:
        """The answer of the first replica that gives one. The leader comes first: it has applied most, and alone knows
        leases.
        """
        for address in statuses:
            if (listed := await self._ask(address, *query)) is not None:
                return listed
        raise ConnectionError("no replica answers")

    async def _make(self, view: PageQuery) -> bytes:
        statuses = await self._statuses()
        own, best, may = statuses[self._own], next(iter(statuses.values())), Rights(namespaces=view.namespaces)
        busiest = await self._listed(statuses, "locks", "", LISTED_MAX, view.namespaces)
        found = await self._listed(statuses, "locks", view.part, LISTED_MAX, view.namespaces)
        endangered = await self._listed(statuses, "endangered", LISTED_MAX, view.namespaces)
        deadlocks = list(_deadlocks(best.get("deadlocks", ()), may))
        objects = _objects(by_urgency(found), busiest, deadlocks, view)
        await self._locate(objects, [at for at, status in statuses.items() if status["cluster"]])
        now_s = time.time()
        document = {
            "at": now_s,
            "group": own["cluster"],
            "served_by": self._own,
            "namespaces": view.namespaces,
            "totals": {} if view.namespaces else {key: best[key] for key in ("sessions", "objects", "waiting")},
            "members": list(_members(own, statuses, self._health.silent())),
            "deadlocks": deadlocks,
            "worries": [*_problems(statuses, now_s), *_queue_problems(busiest)],
            "objects": objects,
            "is_cut": len(objects) == LISTED_MAX,
            # What a session holds may be of any namespace.
            "endangered": [one | {"holds": (), "waits": ()} if view.namespaces else one for one in endangered],
            "events": [event for event in self._health.timeline() if _concerns(event, may)],
        }
        return json.dumps(document, separators=(",", ":"), default=repr).encode() + b"\n"

    async def _locate(self, objects: list[dict[str, Any]], servers: list[str]) -> None:
        """Adds their stacks to holders and waiters: `places` as in `dthreading why`, and the most telling `line`."""
        full = sorted((known for known in objects if "chain" in known), key=lambda known: not known["is_open"])
        parties = [holder for known in full for each in (known, *known["chain"]) for holder in each["holders"][:1]]
        parties += [waiter for known in full for waiter in known["waiters"][: 8 if known["is_open"] else 1]]
        parties += [holder for known in objects for holder in known["holders"] if holder.get("for_s")]
        parties = [party for party in parties if not command_of(party)]
        threads = dict.fromkeys((party["session"], party["thread"]) for party in parties if party.get("thread", 0) > 0)
        asked = {one: self._once(one, partial(self._where, servers, *one)) for one in list(threads)[:LOCATED_MAX]}
        said = await self._latest(asked)
        for party in parties:
            if (places := said.get((party["session"], party.get("thread")))) is not None:
                party |= {"places": places, "line": own_line(places)}

    async def _where(self, servers: list[str], session: int, thread: int) -> Any:
        """Only the replica that a program is connected to can ask it."""
        for server in servers:
            if (places := await self._members.ask(server, "where", session, thread)) is not None:
                return [place[-PLACE_CHARACTERS_MAX:] for place in places[0][:PLACES_MAX]] if places else []
        return None


def _concerns(event: dict[str, Any], may: Rights) -> bool:
    """Whether the viewer may see the event. One without a namespace may name objects of any."""
    if not may.namespaces or event["kind"] == "election":
        return True
    return bool(event["namespace"]) and not may.forbids_namespace(event["namespace"])


def _deadlocks(found: Sequence[ShownDeadlock], may: Rights) -> Iterator[dict[str, Any]]:
    """The deadlocks that touch the viewer's namespaces. Waits in other namespaces show only whom they wait for."""
    for deadlock in found:
        waits = [
            {"waits_for": wait["waits_for"], "operation": ""}
            if may.forbids_namespace(wait["namespace"])
            else {**wait, "line": own_line(wait["places"])}
            for wait in deadlock["waits"]
        ]
        if any(wait["operation"] for wait in waits):
            yield {"size": deadlock["size"], "waits": waits}


def _objects(
    listed: list[dict[str, Any]], busiest: Any, deadlocks: list[dict[str, Any]], view: PageQuery
) -> list[dict[str, Any]]:
    """The objects as shown; copies, since answers serve many documents. Those shown in detail have a `chain`."""
    objects: list[dict[str, Any]] = []
    told: set[tuple[str, str]] = set()
    room = STUCK_MAX
    dead = Counter((wait.get("namespace"), wait.get("name")) for one in deadlocks for wait in one["waits"])
    for known in listed:
        place = known["namespace"], known["name"]
        is_stuck = room > 0 and place not in told and known["waiting"] > dead[place] and _is_stuck(known)
        is_open = place == view.opened
        shown = _copy(known, None if is_open else 1) | {"is_stuck": is_stuck, "is_open": is_open}
        shown["is_deadlocked"] = place in dead
        if is_stuck or is_open:
            shown["chain"] = [_copy(each, 0) for each in chain_of(known, busiest)]
        if is_stuck:
            room -= 1
            told |= {(each["namespace"], each["name"]) for each in chain_of(known, busiest)}
        objects.append(shown)
    return objects


def _is_stuck(known: dict[str, Any]) -> bool:
    """Whether its holders have kept somebody waiting for a second. Waiting at a queue does not count."""
    if not known["holders"] or not known["waiters"] or known["waiters"][0]["for_s"] < 1:
        return False
    return "fence" in known or "acquire" in known["waiters"][0]["operation"]


def _copy(known: dict[str, Any], waiters: int | None) -> dict[str, Any]:
    return {
        **{key: known[key] for key in ("kind", "namespace", "name", "waiting", "fault")},
        "state": state_of(known),
        "backlog": backlog_of(known),
        "oldest": known.get("oldest", {}),
        "is_kept": bool(known.get("kept")),
        "holders": holders_of(known),
        "waiters": [dict(waiter) for waiter in known["waiters"][:waiters]],
    }


def _problems(statuses: dict[str, Any], now_s: float) -> list[str]:
    """The problems of all members. A missing member is reported once, and deadlocks separately."""
    texts: dict[object, str] = {}
    for status in statuses.values():
        for problem in problems_of(status, now_s):
            if problem.kind is not ProblemKind.DEADLOCK:
                other_replica, _ = problem.about
                texts.setdefault(other_replica or problem.text, problem.text)
    return [*texts.values(), *partial_revocations(statuses.values())]


def _queue_problems(listed: Sequence[dict[str, Any]]) -> list[str]:
    """Failed items, and backlogs without consumers. Either of a queue and its failed items may be listed alone."""
    texts = []
    for known in filter(backlog_of, listed):
        name = known["name"].removesuffix(FAILED_SUFFIX)
        queue = f"Queue {name!r}" + (f" of {known['namespace']}" if known["namespace"] else "")
        if failed := known.get("failed") if name == known["name"] else known["size"]:
            texts.append(f"{queue} has {failed} failed: `dthreading show {shlex.quote(name)}` says why")
        if is_unserved(known):
            texts.append(f"{queue} has {known['size']} queued and no consumers: check that its workers run")
    return list(dict.fromkeys(texts))


def _members(own: dict[str, Any], statuses: dict[str, Any], silent: dict[int, str]) -> Iterator[dict[str, Any]]:
    by_id = {status["replica"]: status for status in statuses.values()}
    newest = max((status.get("chosen", 0) for status in statuses.values()), default=0)
    for address, replica in zip(own["servers"], own["ids"], strict=True):
        status = by_id.get(replica, {})
        yield {
            "replica": replica,
            "address": address,
            "role": status.get("role", "silent" if replica in silent else "no answer"),
            "behind": newest - status["applied"] if "applied" in status else None,
            "zone": status.get("zone", ""),
            "version": status.get("version", ""),
        }
