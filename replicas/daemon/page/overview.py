# SPDX-License-Identifier: Apache-2.0
"""Builds the JSON document that the live page and `dthreading top` show.

`Overview`, at the end of this file, sends the members the same queries as `dthreading status`, `locks` and `why`. The
functions at the top turn the answers into the document's sections, without I/O. `StackFetcher` adds where the holders
and waiters are in their programs.

Viewers must not slow the group down. So time is divided into *rounds* of a few seconds, and within a round each query
is sent and each document is built only once, however many viewers there are (`RoundCache`).

Warnings come from a search for problems among all objects. Neither the viewer's own search nor the length of the list
of objects can hide one.

An object is *stuck* if its holders keep somebody waiting, and *open* if the viewer has selected it. Both are shown in
detail, with their *chain*: the object that the holder waits for, the object that its holder waits for, and so on. A
*party* is a holder or a waiter.
"""

import asyncio
import json
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from dthreading._system.advice import command_line, escape_controls, with_options
from dthreading.wire.admin.answers import ItemDetails, ShownContents, ShownObject, ShownParty, ShownSession, name_text
from dthreading.wire.admin.deadlocks import ShownDeadlock, ShownWait, own_line
from dthreading.wire.admin.listing import (
    ANY_CASE,
    PROBLEMS,
    age_text,
    backlog_of,
    by_urgency,
    chain_of,
    command_of,
    failed_count,
    holders_of,
    is_behind,
    is_leaderless,
    is_stalled,
    is_stuck,
    is_unserved,
    key_of,
    leaderless_text,
    needs_attention,
    rates_text,
    state_of,
    with_elections,
    without_locks_of_elections,
)
from dthreading.wire.admin.problems import ProblemKind, deadlock_advice, partial_revocations, problems_of
from dthreading.wire.admin.status import (
    BEING_ASKED,
    OverviewDocument,
    OverviewMember,
    OverviewObject,
    ReplicaStatus,
    ShownEvent,
)
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.primitives import lock_name
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.namespace_limits import confine_status, reaches_session
from replicas.daemon.server import Daemon
from replicas.daemon.sockets.admin_client import MemberClient

# --- the sections of the document

STUCK_MAX: Final = 3
"""The most objects with blocked waiters that are shown in detail."""


def is_visible(event: ShownEvent, rights: Rights) -> bool:
    """Whether the viewer may see the event.

    Everybody sees elections. Any other event without a namespace may mention any object, so it is hidden from a viewer
    who is restricted to some namespaces.
    """
    sees_all_namespaces = not rights.namespaces
    if sees_all_namespaces or event["kind"] == "election":
        return True
    return bool(event["namespace"]) and not rights.forbids_namespace(event["namespace"])


def visible_deadlocks(
    deadlocks: Sequence[ShownDeadlock], rights: Rights, reaches: Callable[[int], bool]
) -> Iterator[ShownDeadlock]:
    """The deadlocks that touch the viewer's namespaces. Waits in other namespaces show only whom they wait for.

    `reaches` says whether the viewer may see the stacks of a session.
    """
    for deadlock in deadlocks:
        waits = [_visible_wait(wait, rights, reaches) for wait in deadlock["waits"]]
        has_visible_wait = any(wait["operation"] for wait in waits)
        if has_visible_wait:
            yield {"size": deadlock["size"], "waits": waits}


def _visible_wait(wait: ShownWait, rights: Rights, reaches: Callable[[int], bool]) -> ShownWait:
    """Returns the wait as the viewer may see it. An empty operation marks a wait whose details are hidden."""
    if rights.forbids_namespace(wait["namespace"]):
        return ShownWait(waits_for=wait["waits_for"], operation="")
    places = wait["places"] if reaches(wait["session"]) else []
    return {**wait, "places": places, "line": own_line(places)}


def by_relevance(entries: list[ShownObject], part: str) -> list[ShownObject]:
    """Returns each object once: first those named `part`, then those that need attention, and then `by_urgency`."""

    def relevance(entry: ShownObject) -> tuple[bool, bool, bool]:
        return entry["name"] != part, entry["name"].casefold() != part.casefold(), not needs_attention(entry)

    distinct = list({key_of(entry): entry for entry in entries}.values())
    return sorted(by_urgency(without_locks_of_elections(distinct)), key=relevance)


def listed_objects(
    listed: list[ShownObject],
    busiest: list[ShownObject],
    deadlocks: list[ShownDeadlock],
    opened: tuple[str, str] | None,
) -> list[OverviewObject]:
    """Converts the `listed` objects for the overview. The open one and the first stuck ones get a `chain`.

    Args:
        listed: the objects that match the viewer's filter or need attention, the most urgent first.
        busiest: the objects without that filter, among which the chains are followed.
        deadlocks: the deadlocks that the viewer sees.
        opened: the namespace and name of the open object, if any.

    """
    waits = (wait for deadlock in deadlocks for wait in deadlock["waits"])
    deadlocked_waits = Counter((wait.get("namespace"), wait.get("name")) for wait in waits)
    in_chains: set[tuple[str, str]] = set()  # (namespace, name) of the objects in the stuck ones' chains so far
    stuck_count = 0
    objects = []
    for entry in listed:
        key = key_of(entry)
        # An earlier chain already shows the object, or the deadlocks show all its waiters.
        is_shown_elsewhere = key in in_chains or entry["waiting"] <= deadlocked_waits[key]
        has_card = stuck_count < STUCK_MAX and not is_shown_elsewhere and is_stuck(entry)
        is_open = key == opened
        waiters = entry["waiters"] if is_open else entry["waiters"][:1]
        shown = _overview_object(entry, waiters)
        is_deadlocked = key in deadlocked_waits or (entry["namespace"], lock_name(entry["name"])) in deadlocked_waits
        shown |= {"is_stuck": has_card, "is_open": is_open, "is_deadlocked": is_deadlocked}
        if callers := entry.get("used_by"):
            shown["used_by"] = callers
        if has_card or is_open:
            shown["chain"] = [_overview_object(link, waiters=[]) for link in chain_of(entry, busiest)]
        if has_card:
            stuck_count += 1
            in_chains.update(map(key_of, shown["chain"]))
        objects.append(shown)
    return objects


def _overview_object(entry: ShownObject, waiters: list[ShownParty]) -> OverviewObject:
    """Converts an object, with these waiters. Parties are copied, since one answer serves many documents."""
    shown = OverviewObject(
        kind=entry["kind"],
        namespace=entry["namespace"],
        name=entry["name"],
        waiting=entry["waiting"],
        idle=entry.get("idle", 0),
        fault=entry["fault"],
        state=state_of(entry),
        backlog=backlog_of(entry),
        oldest=entry.get("oldest", {}),
        is_kept=bool(entry.get("kept")),
        holders=holders_of(entry),
        waiters=[waiter.copy() for waiter in waiters],
    )
    if "rates" in entry:
        shown["rates"] = entry["rates"]
    if "leaderless_s" in entry:
        shown |= {"leaderless_s": entry["leaderless_s"], "or_longer": "or_longer" in entry}
    return shown


def member_problems(statuses: dict[str, ReplicaStatus], now_s: float, rights: Rights) -> list[str]:
    """The problems of all members. A missing member is reported once, and deadlocks separately."""
    texts: dict[int | str, str] = {}  # by the id of the member concerned, or else by the text itself
    shown = [confine_status(status, rights) for status in statuses.values()]
    for status in shown:
        for problem in problems_of(status, now_s):
            if problem.kind is not ProblemKind.DEADLOCK:
                subject = problem.about.replica or problem.text  # the id is 0 if it is not about a member
                texts.setdefault(subject, problem.text)
    return [*texts.values(), *partial_revocations(shown)]


def object_problems(troubled: list[ShownObject], most: int, rights: Rights) -> list[str]:
    """Describes the problems of the first `most` objects, and says if there are more. Stuck ones are shown apart."""
    shown = troubled[:most]
    texts = [*election_problems(shown), *queue_problems(shown)]
    if rights.is_confined:  # other viewers learn of broken objects from `member_problems`
        broken = (_described(entry["kind"], entry["name"], entry["namespace"]) for entry in shown if entry["fault"])
        texts += [f"{name} is broken because of a bug in dthreading. Please report it" for name in broken]
    if any(map(needs_attention, troubled[most:])):
        texts.insert(0, f"More than {most} objects need attention, so not all are shown")
    return texts


def queue_problems(listed: Sequence[ShownObject]) -> list[str]:
    """Describes failed items, and backlogs that are consumed too slowly or not at all.

    Failed items are in a companion queue. `listed` may have the queue, its companion or both, so both produce the same
    text, and duplicates are removed.
    """
    texts: list[str] = []
    for entry in filter(backlog_of, listed):
        texts += _problems_of_queue(entry)
    return list(dict.fromkeys(texts))


def _problems_of_queue(entry: ShownObject) -> Iterator[str]:
    """Yields a text about the queue's failed items, and one about its backlog, if they need attention."""
    name = entry["name"].removesuffix(FAILED_SUFFIX)
    queue = _described("Queue", name, entry["namespace"])
    options = [("--namespace", entry["namespace"])]
    why = command_line("why", name, options=options)
    if failed := failed_count(entry):
        items = "item" if failed == 1 else "items"
        yield f"{queue} has {failed} failed {items}: `{command_line('show', name, options=options)}` says why"
    backlog = f"{queue} has {entry['size']} queued"
    if is_behind(entry):
        backlog += f", the oldest for {age_text(entry['oldest'])},"
    if is_unserved(entry):
        yield f"{backlog} and no consumers: check that its workers run"
    elif is_stalled(entry):
        stalled = age_text({"for_s": entry["stalled_s"], "or_longer": "or_longer" in entry})
        yield (
            f"{backlog.removesuffix(',')}, and none was taken for {stalled}. Its workers are busy or hang: `{why}`"
            " shows where"
        )
    elif is_behind(entry) and entry.get("held") == entry["size"]:  # more workers would not help
        yield (
            f"{backlog.removesuffix(',')}. They wait for earlier jobs of their lanes or ids, which are slow, hang or"
            f" await a retry: `{why}` shows the running ones"
        )
    elif is_behind(entry):
        rates = f", with {rates_text(entry['rates'])}" if "rates" in entry else ""
        yield f"{backlog.removesuffix(',')}. Its workers are behind{rates}"


def election_problems(listed: Sequence[ShownObject]) -> Iterator[str]:
    """Describes the elections that have no leader."""
    for entry in filter(is_leaderless, listed):
        election = _described(entry["kind"], entry["name"], entry["namespace"])
        text = f"{election} has had no leader for {leaderless_text(entry)}: start a program that leads it"
        if not entry["attached"]:
            delete = command_line("delete", entry["name"], options=[("--namespace", entry["namespace"])])
            text += f". If it is no longer needed, `{delete}` removes it"
        yield text


def _described(kind: str, name: str, namespace: str) -> str:
    """Names an object for a message, as in "Queue 'jobs' of shop"."""
    return escape_controls(f"{kind} {name!r} of {namespace}" if namespace else f"{kind} {name!r}")


def members(
    own: ReplicaStatus, statuses: dict[str, ReplicaStatus], silent: dict[int, str], awaited: set[str]
) -> Iterator[OverviewMember]:
    """Yields the members in this replica's configuration, even those that have given no status or are `awaited`."""
    by_id = {status["replica"]: status for status in statuses.values()}
    newest = max((status.get("chosen", 0) for status in statuses.values()), default=0)
    for address, replica in zip(own["servers"], own["ids"], strict=True):
        status = by_id.get(replica, {})
        absence = BEING_ASKED if address in awaited else "no answer"
        if replica in silent:  # this is known without waiting for the query's timeout
            absence = "silent"
        behind = None
        if "applied" in status:
            behind = newest - status["applied"]
        yield {
            "replica": replica,
            "address": address,
            "role": status.get("role", absence),
            "behind": behind,
            "zone": status.get("zone", ""),
            "version": status.get("version", ""),
        }


# --- sharing the work among viewers

ROUND_S: Final = 2.0
"""The shortest round."""
ROUND_S_MAX: Final = 20.0
"""The longest round. A round grows with the last one's work, since many viewers must not slow clients down."""

WORK_PER_S: Final = 20
"""The budget of work, in queries per second. It amounts to less than a hundredth of a core."""

IDLE_S: Final = 10.0
"""How long after the last round the cache counts as idle, unless a task is still running."""

PATIENCE_S: Final = 0.3
"""How long `latest_results` waits for programs and other members. Later answers are used in the next round."""


class RoundCache:
    """Starts the task for each key only once in a round. `on_idle` is called when no further round has begun.

    Rounds do not advance by themselves: call `begin_round_if_due` before serving a request.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_idle: Callable[[], None]) -> None:
        self._loop = loop
        self._on_idle = on_idle
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}
        self._finished: dict[Hashable, asyncio.Task[Any]] = {}
        """The task that has finished last, for each key of this round and the last one."""
        self._work = 0
        """The cost of this round's tasks, in queries."""
        self.length_s = ROUND_S
        """The length of this round."""
        self._ends_s = 0.0
        self._idle_timer: asyncio.TimerHandle | None = None

    @property
    def remaining_s(self) -> float:
        """The time until this round is over; negative afterwards."""
        return self._ends_s - self._loop.time()

    def begin_round_if_due(self) -> None:
        """Begins the next round if this one is over. The more work this one had, the longer the next lasts."""
        if self.remaining_s > 0:
            return
        self.length_s = min(max(ROUND_S, self._work / WORK_PER_S), ROUND_S_MAX)
        self._finished = {key: task for key, task in self._finished.items() if key in self._tasks}
        self._tasks = {}
        self._work = 0
        self._ends_s = self._loop.time() + self.length_s
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = self._loop.call_later(self.length_s + IDLE_S, self._check_idle)

    def _check_idle(self) -> None:
        if all(task.done() for task in self._tasks.values()):
            self._on_idle()
        else:
            self._idle_timer = self._loop.call_later(IDLE_S, self._check_idle)

    def clear(self) -> None:
        """Forgets all tasks, without cancelling them."""
        self._tasks = {}
        self._finished = {}
        self._work = 0

    def once[T](
        self, key: Hashable, make: Callable[[], Coroutine[object, None, T]], *, work: int = 1
    ) -> asyncio.Task[T]:
        """Returns this round's task for `key`. If there is none, it is started, and costs as much as `work` queries."""
        if key not in self._tasks:
            task = self._loop.create_task(make())
            task.add_done_callback(partial(self._on_done, key))
            self._tasks[key] = task
            self._work += work
        return self._tasks[key]

    def _on_done(self, key: Hashable, task: asyncio.Task[Any]) -> None:
        if not task.cancelled():
            task.exception()  # marks it as retrieved, or it would end the replica. Awaiters still get it.
            self._finished[key] = task

    async def latest_results[K: Hashable, T](self, tasks: dict[K, asyncio.Task[T]]) -> dict[K, T]:
        """Waits briefly for tasks of `once`, and returns their results by the same keys.

        An unfinished task is represented by its key's latest result, if any, so that a stalled member delays
        nobody. Otherwise its key is left out. If a task whose result is used has failed, its exception is raised.
        """
        if waiting := [task for task in tasks.values() if not task.done()]:
            await asyncio.wait(waiting, timeout=PATIENCE_S)
        results = {}
        for key, task in tasks.items():
            if task.done():
                results[key] = task.result()
            elif key in self._finished:
                results[key] = self._finished[key].result()
        return results


# --- the stacks of holders and waiters

LOCATED_MAX: Final = 16
"""The most threads whose stacks are fetched for one document."""

PLACES_MAX: Final = 8
"""The most stack frames that are kept of a thread; our clients send no more."""

OPEN_WAITERS_MAX: Final = 8
"""The most waiters of the open object whose stacks are fetched."""


def _thread_of(party: ShownParty) -> tuple[int, int]:
    """Identifies a thread in the group, by the session of its program and its number there."""
    return party["session"], party["thread"]


class StackFetcher:
    """Fetches threads' stacks through the members, each at most once in a round of the cache.

    A stack has to be fetched from the program itself, so only the most important ones are.
    """

    def __init__(self, members: MemberClient, cache: RoundCache) -> None:
        self._members = members
        self._cache = cache

    async def add_stacks(
        self, objects: list[OverviewObject], servers: list[str], reaches: Callable[[int], bool]
    ) -> None:
        """Adds to holders and waiters their stack, as `places`, and the program's innermost frame, as `line`.

        `reaches` says whether the viewer may see the stacks of a session.
        """
        parties = [party for party in _parties_to_locate(objects) if reaches(party["session"])]
        threads = list(dict.fromkeys(map(_thread_of, parties)))[:LOCATED_MAX]
        tasks = {thread: self._cache.once(thread, partial(self._fetch_stack, servers, *thread)) for thread in threads}
        stacks = await self._cache.latest_results(tasks)
        for party in parties:
            places = stacks.get(_thread_of(party))
            if places is not None:
                party["places"] = places
                party["line"] = own_line(places)

    async def _fetch_stack(self, servers: list[str], session: int, thread: int) -> list[str] | None:
        """Fetches a thread's stack from the server that its program is connected to; None if there is none."""
        for server in servers:
            match await self._members.ask(server, "where", session, thread):
                case [places, *_]:
                    return [place[-PLACE_CHARACTERS_MAX:] for place in places[:PLACES_MAX]]
                case []:  # the program has not answered
                    return []
                case _:  # this server does not know the session, or has not answered
                    continue
        return None


def _parties_to_locate(objects: list[OverviewObject]) -> list[ShownParty]:
    """The parties whose stacks are worth showing, the most important first.

    They are the first holder of each object that is shown in detail and of those in its chain, then the first waiters
    of the detailed objects, and then all holders that have held an object for some time.
    """
    detailed = [entry for entry in objects if "chain" in entry]  # the stuck objects and the open one
    detailed.sort(key=lambda entry: entry["is_open"], reverse=True)
    parties: list[ShownParty] = []
    for entry in detailed:
        for link in (entry, *entry["chain"]):
            parties += link["holders"][:1]
    for entry in detailed:
        count = OPEN_WAITERS_MAX if entry["is_open"] else 1
        parties += entry["waiters"][:count]
    for entry in objects:
        parties += [holder for holder in entry["holders"] if holder.get("for_s")]
    return list(filter(_has_stack, parties))


def _has_stack(party: ShownParty) -> bool:
    """Whether the party is a known thread, and not of `dthreading lock`, whose stack is of no interest."""
    return party.get("thread", 0) > 0 and not command_of(party)


# --- building the document

DOCUMENT_WORK: Final = 10
"""How many queries cost as much as building one document."""

LISTED_MAX: Final = 50
"""The most objects, and endangered sessions, that are listed. Others are found by typing their name."""

JOBS_MAX: Final = 20
"""The most running jobs, and the most failed ones, that are listed for a queue. `dthreading show` lists more."""

PROBLEMS_MAX: Final = 100
"""The most objects that get a warning of their own. Another warning says if there are more."""


class PageQuery(NamedTuple):
    """A viewer's choice of objects, and the namespaces that the viewer may see."""

    part: str = ""
    """A part of the objects' names to filter by. Its case, and spaces around it, are ignored."""
    namespaces: tuple[str, ...] = ()
    """Patterns of the namespaces that the viewer may see; empty: all."""
    opened: tuple[str, str] | None = None
    """The namespace and name of an object to show in detail."""


class _QueryKey(NamedTuple):
    """A query to the member at the address `server`. It is the key of that query's task in the cache."""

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
        """Returns the document for this view, as one line of JSON. Raises ConnectionError if no replica answers."""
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
        return bool(self._daemon.core.shell.recovered_slot or self._daemon.options.database)

    async def _encode_document(self, view: PageQuery) -> bytes:
        document = await self._build_document(view)
        return json.dumps(document, separators=(",", ":"), default=_json_text).encode() + b"\n"

    async def _build_document(self, view: PageQuery) -> OverviewDocument:
        """Queries the members, and assembles their answers into the document for this view."""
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
        deadlocks = list(visible_deadlocks(freshest.get("deadlocks", ()), rights, reaches))
        ranked = by_relevance([*matching, *troubled], part)
        everything = without_locks_of_elections([*busiest, *troubled])
        shown = listed_objects(ranked, everything, deadlocks, view.opened)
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
        problems = member_problems(statuses, now_s, rights)
        problems += object_problems(troubled, PROBLEMS_MAX, rights)
        events = [event for event in self._health.timeline() if is_visible(event, rights)]
        servers = [("--servers", ",".join(own["servers"]))]
        for deadlock in deadlocks:
            deadlock["cure"] = with_options(deadlock_advice(deadlock), servers)
        return {
            "at": now_s,
            "round_s": self._cache.length_s,
            "group": own["cluster"],
            "served_by": self._own_address,
            "namespaces": view.namespaces,
            "totals": totals,
            "members": list(members(own, statuses, self._health.silent(), awaited)),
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
