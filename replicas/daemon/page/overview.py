# SPDX-License-Identifier: Apache-2.0
"""Builds the JSON document that the page and `dthreading top` show.

It sends the members the same queries as `dthreading status`, `locks` and `why`. Within a round of a few seconds
(`round_cache.py`), each query is sent and each document is built only once, however many viewers there are.

Warnings come from a search for problems among all objects. Neither the viewer's own search nor the length of the list
of objects can hide one.

An object's *chain* lists what its holder waits for, what the holder of that waits for, and so on.
"""

import asyncio
import json
import time
from functools import partial
from typing import Any, Final, NamedTuple

from dthreading._system.advice_in_replies import with_options
from dthreading.wire.admin.answers import ShownObject, ShownSession
from dthreading.wire.admin.contents import ItemDetails, ShownContents, name_text
from dthreading.wire.admin.listing import ANY_CASE, PROBLEMS, with_elections, without_locks_of_elections
from dthreading.wire.admin.overview import OverviewDocument, OverviewObject
from dthreading.wire.admin.problems import deadlock_cure
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from replicas.daemon.confinement import reaches_session
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.page import sections
from replicas.daemon.page.round_cache import RoundCache
from replicas.daemon.page.stacks import StackFetcher
from replicas.daemon.server import Daemon
from replicas.daemon.sockets.admin_client import MemberClient

__all__ = ["Overview", "PageQuery"]

DOCUMENT_WORK: Final = 10
"""How many queries cost as much as building one document."""

LISTED_MAX: Final = 50
"""The most objects, and endangered sessions, that are listed. Others are found by typing their name."""

JOBS_MAX: Final = 20
"""The most running jobs, and the most failed ones, that are listed for a queue. `dthreading show` lists more."""

PROBLEMS_MAX: Final = 100
"""The most objects that get a warning of their own. Another warning says if there are more."""


class PageQuery(NamedTuple):
    """What a viewer wants to see."""

    part: str = ""
    """A part of the objects' names to filter by. Its case, and spaces around it, are ignored."""
    namespaces: tuple[str, ...] = ()
    """Patterns of the namespaces that the viewer may see; empty: all."""
    opened: tuple[str, str] | None = None
    """The namespace and name of an object to show in detail."""


class _QueryKey(NamedTuple):
    """A query to the member at the address `server`."""

    server: str
    name: str
    arguments: tuple[object, ...] = ()


def _json_text(value: object) -> str:
    """Converts a value that JSON cannot express. The only bytes in a document are items' ids and lanes."""
    return name_text(value) if isinstance(value, bytes) else repr(value)


class Overview:
    """Makes the documents, and caches them for a round."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._daemon = daemon
        self._health = health
        self._own_address = str(daemon.options.address)
        self._members = MemberClient(self._own_address, daemon.clients, daemon.loop)
        self._cache = RoundCache(daemon.loop, on_idle=self.close)
        self._stacks = StackFetcher(self._members, self._cache)

    async def document(self, view: PageQuery) -> bytes:
        """The document for this view, as one line of JSON. Raises ConnectionError if the group gives no answer."""
        self._cache.begin_round_if_due()
        task = self._cache.once(view, partial(self._encode_document, view), work=DOCUMENT_WORK)
        return await asyncio.shield(task)  # viewers share the task, so one that disconnects must not cancel it

    async def wait_for_next_round(self) -> None:
        """Returns when `document` has something new to show."""
        await asyncio.sleep(self._cache.remaining_s)

    def close(self) -> None:
        """Drops the cache and the connections, until the next viewer comes."""
        self._cache.clear()
        self._members.close()

    def _ask(self, query: _QueryKey) -> asyncio.Task[Any]:
        """Sends a query at most once in this round. The answer's type depends on the query; None means no answer."""
        return self._cache.once(query, partial(self._members.ask, query.server, query.name, *query.arguments))

    async def _statuses(self) -> tuple[dict[str, ReplicaStatus], set[str]]:
        """Returns the statuses by address, and the addresses of the members whose first answer may still come.

        The leader's status is first, and then this replica's.
        """
        own: ReplicaStatus | None = await self._ask(_QueryKey(self._own_address, "status"))
        if own is None or not own["cluster"]:
            raise ConnectionError("this replica is in no group yet")
        skipped = {own["replica"], *self._health.silent()}
        members = zip(own["servers"], own["ids"], strict=True)
        queries = [_QueryKey(address, "status") for address, replica in members if replica not in skipped]
        answers = await self._cache.latest_results({query: self._ask(query) for query in queries})
        statuses = {self._own_address: own}
        statuses.update((query.server, status) for query, status in answers.items() if status)
        # False sorts first, and the others keep their order.
        leader_first = sorted(statuses, key=lambda address: statuses[address]["replica"] != own["leader"])
        awaited = {query.server for query in queries if query not in answers}
        return {address: statuses[address] for address in leader_first}, awaited

    async def _first_answer(self, statuses: dict[str, ReplicaStatus], query_name: str, *arguments: object) -> Any:
        """Asks the replicas in order, and returns the first answer.

        The leader comes first, since it has applied the most entries and alone knows the leases.
        """
        for address in statuses:
            answer = await self._ask(_QueryKey(address, query_name, arguments))
            if answer is not None:
                return answer
        raise ConnectionError("no replica answers")

    async def _list_objects(
        self, statuses: dict[str, ReplicaStatus], view: PageQuery, part: str, most: int, selection: str
    ) -> list[ShownObject]:
        """The selected objects in the view's namespaces.

        Replicas of an earlier release are not asked, since they would ignore the selection and list other objects.
        """
        version = statuses[self._own_address]["machine_version"]
        able = {address: status for address, status in statuses.items() if status.get("machine_version", 0) >= version}
        listed: list[ShownObject] = await self._first_answer(able, "locks", part, most, view.namespaces, selection)
        return listed

    async def _list_endangered(self, statuses: dict[str, ReplicaStatus], view: PageQuery) -> list[ShownSession]:
        """The sessions that have been silent for half their lease, as far as the viewer may see them."""
        sessions: list[ShownSession] = await self._first_answer(statuses, "endangered", LISTED_MAX, view.namespaces)
        if view.namespaces:  # what a session holds or waits for may reveal other namespaces
            return [{**session, "holds": [], "waits": []} for session in sessions]
        return [{**session, "holds": with_elections(session["holds"])} for session in sessions]

    async def _list_jobs(
        self, statuses: dict[str, ReplicaStatus], queue: OverviewObject
    ) -> dict[str, list[ItemDetails]]:
        """Returns the first running and failed jobs of a queue. The page never gets the items themselves."""
        namespace, name = queue["namespace"], queue["name"]
        failed_name = name.removesuffix(FAILED_SUFFIX) + FAILED_SUFFIX
        own: ShownContents = await self._first_answer(statuses, "contents", namespace, name, JOBS_MAX)
        failed: ShownContents = await self._first_answer(statuses, "contents", namespace, failed_name, JOBS_MAX)
        failed_jobs: list[ItemDetails] = []
        for (*_, note), details in zip(failed.get("rows", ()), failed.get("details", {}).get("rows", ()), strict=False):
            reason, _, worker = note if isinstance(note, tuple) else ("", 0, "")
            failed_jobs.append(details | {"error": reason, "worker": worker})
        return {"running": own.get("details", {}).get("running", []), "failed": failed_jobs}

    def _reaches_session(self, rights: Rights, session: int) -> bool:
        assert self._daemon.core is not None
        return reaches_session(rights, self._daemon.core.machine, session)

    def _has_restarted(self) -> bool:
        """Whether this replica has found a log at its start. A server whose log is in a database cannot tell."""
        assert self._daemon.core is not None
        return bool(self._daemon.core.recovered_slot or self._daemon.options.database)

    async def _encode_document(self, view: PageQuery) -> bytes:
        document = await self._build_document(view)
        return json.dumps(document, separators=(",", ":"), default=_json_text).encode() + b"\n"

    async def _build_document(self, view: PageQuery) -> OverviewDocument:
        statuses, awaited = await self._statuses()
        own = statuses[self._own_address]
        freshest = next(iter(statuses.values()))  # the leader's, if it has answered
        rights = Rights(namespaces=view.namespaces)
        reaches = partial(self._reaches_session, rights)
        part = view.part.strip()
        # The replica runs one search at a time, so they are asked for in turn, and each gets its whole timeout.
        troubled = await self._list_objects(statuses, view, "", PROBLEMS_MAX + 1, PROBLEMS)
        # Chains must not depend on the viewer's filter, so the objects are also listed without it.
        busiest = await self._list_objects(statuses, view, "", LISTED_MAX, ANY_CASE)
        matching = await self._list_objects(statuses, view, part, LISTED_MAX, ANY_CASE)
        endangered = await self._list_endangered(statuses, view)
        deadlocks = list(sections.visible_deadlocks(freshest.get("deadlocks", ()), rights, reaches))
        ranked = sections.by_relevance([*matching, *troubled], part)
        everything = without_locks_of_elections([*busiest, *troubled])
        shown = sections.listed_objects(ranked, everything, deadlocks, view.opened)
        objects = [entry for entry in shown if part.casefold() in entry["name"].casefold()]
        for entry in objects:
            if entry["is_open"] and entry["backlog"]:
                entry["jobs"] = await self._list_jobs(statuses, entry)
        servers_in_group = [address for address, status in statuses.items() if status["cluster"]]
        await self._stacks.add_stacks(shown, servers_in_group, reaches)
        totals = {}
        if not view.namespaces:  # a restricted viewer must not learn of other namespaces from the totals
            totals = {"sessions": freshest["sessions"], "objects": freshest["objects"], "waiting": freshest["waiting"]}
        now_s = time.time()
        problems = sections.member_problems(statuses, now_s, rights)
        problems += sections.object_problems(troubled, PROBLEMS_MAX, rights)
        events = [event for event in self._health.timeline() if sections.is_visible(event, rights)]
        servers = [("--servers", ",".join(own["servers"]))]
        for deadlock in deadlocks:
            deadlock["cure"] = with_options(deadlock_cure(deadlock), servers)
        return {
            "at": now_s,
            "round_s": self._cache.length_s,
            "group": own["cluster"],
            "served_by": self._own_address,
            "namespaces": view.namespaces,
            "totals": totals,
            "members": list(sections.members(own, statuses, self._health.silent(), awaited)),
            "deadlocks": deadlocks,
            "worries": [with_options(problem, servers) for problem in problems],
            "stuck": [entry for entry in shown if entry["is_stuck"]],
            "is_undecided": any("is_undecided" in entry for entry in troubled),
            "objects": objects[:LISTED_MAX],
            "is_cut": len(matching) == LISTED_MAX or len(objects) > LISTED_MAX,
            "endangered": endangered,
            "events": [event | {"text": with_options(event["text"], servers)} for event in events],
            "events_since": self._health.timeline_start(),
            "has_restarted": self._has_restarted(),
        }
