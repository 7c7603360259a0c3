# SPDX-License-Identifier: Apache-2.0
"""Turns the members' answers into the sections of the overview: objects, deadlocks, problems and members. No I/O.

An object is *stuck* if its holders keep somebody waiting, and *open* if the viewer has selected it. Both are shown with
their *chain*: the object that the holder waits for, the one that its holder waits for, and so on.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from dthreading._system.advice import command_line
from dthreading._system.control_characters import escape_controls
from dthreading.wire.admin.answers import ShownObject, ShownParty
from dthreading.wire.admin.deadlocks import ShownDeadlock, ShownWait, own_line
from dthreading.wire.admin.listing import (
    backlog_of,
    by_urgency,
    chain_of,
    failed_count,
    holders_of,
    is_behind,
    is_leaderless,
    is_stalled,
    is_stuck,
    is_unserved,
    key_of,
    needs_attention,
    without_locks_of_elections,
)
from dthreading.wire.admin.overview import BEING_ASKED, OverviewMember, OverviewObject
from dthreading.wire.admin.problems import ProblemKind, partial_revocations, problems_of
from dthreading.wire.admin.states import age_text, leaderless_text, rates_text, state_of
from dthreading.wire.admin.status import ReplicaStatus, ShownEvent
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.kinds.elections import lock_name
from replicas.daemon.confinement import confine_status

__all__ = [
    "by_relevance",
    "election_problems",
    "is_visible",
    "listed_objects",
    "member_problems",
    "members",
    "object_problems",
    "queue_problems",
    "visible_deadlocks",
]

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
    """The object with these waiters. Holders and waiters are copied, since one answer serves many documents."""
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
        texts += [f"{name} is broken, by an error of ours. Please report it" for name in broken]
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
    """Such as "Queue 'jobs' of shop"."""
    return escape_controls(f"{kind} {name!r} of {namespace}" if namespace else f"{kind} {name!r}")


def members(
    own: ReplicaStatus, statuses: dict[str, ReplicaStatus], silent: dict[int, str], awaited: set[str]
) -> Iterator[OverviewMember]:
    """The members in this replica's configuration, including those that have given no status, or are `awaited`."""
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
