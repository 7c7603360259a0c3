# SPDX-License-Identifier: Apache-2.0
"""Sorts and interprets a replica's list of objects, for `dthreading locks`, `why`, `top` and the page."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from dthreading.wire.kinds.deliveries import FAILED_SUFFIX

__all__ = [
    "CONTENTS_MAX",
    "RUNS",
    "backlog_of",
    "by_urgency",
    "chain_of",
    "command_of",
    "holders_of",
    "is_unserved",
    "own_line",
    "state_of",
]

CONTENTS_MAX: Final = 1000
"""The most items or entries that `dthreading show` gets. Calls wait while the answer is made."""

RUNS: Final = "lock --"
"""How the label of `dthreading lock` begins. The command that it runs follows."""

UNSERVED_S: Final = 10
"""A backlog has no consumers if nobody has taken or held an item for so long. Workers take a while to restart."""

_LIBRARY: Final = re.compile(r"^<|[/\\](lib[/\\]python3\.\d+t?|Lib|(site|dist)-packages)[/\\]")

_COMMON_KEYS: Final = frozenset(
    {"kind", "name", "namespace", "project", "lifetime", "attached", "holders", "waiting", "waiters", "fault"}
) | {"oldest", "unserved_s"}


def by_urgency(objects: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Most waiters first, then held objects, then the fullest queue or the oldest wait or hold."""

    def urgency(entry: dict[str, Any]) -> tuple[int, bool, int, float]:
        first = (entry["waiters"] or entry["holders"] or [{}])[0]
        return -entry["waiting"], not entry["holders"], -backlog_of(entry).get("queued", 0), -first.get("for_s", 0)

    return sorted(objects, key=urgency)


def backlog_of(entry: dict[str, Any]) -> dict[str, int]:
    """A queue's counts: "queued", and where it has them "unfinished", "failed" and "delayed". Else empty."""
    if not entry["kind"].endswith("Queue") or "class" in entry:  # a user's class may have such a name
        return {}
    counts = {"queued": entry["size"], "unfinished": entry["unfinished"], "failed": entry.get("failed")}
    counts["delayed"] = entry.get("delayed")
    if entry["kind"] == "SimpleQueue":
        del counts["unfinished"]
    return {what: count for what, count in counts.items() if count is not None}


def is_unserved(entry: dict[str, Any]) -> bool:
    """Whether it is a queue with a backlog and no consumers."""
    return entry.get("unserved_s", 0) >= UNSERVED_S and not entry["name"].endswith(FAILED_SUFFIX)


def command_of(party: dict[str, Any]) -> str:
    """The command of a holder or waiter that is `dthreading lock`, whose own stack says nothing; else ""."""
    label: str = party["label"]
    return label.removeprefix(RUNS).rpartition(" ")[0].strip() if label.startswith(f"{RUNS} ") else ""


def own_line(places: Sequence[str]) -> str:
    """The innermost frame that is not in a library."""
    return next(iter([place for place in places if not _LIBRARY.search(place)] or places), "")


def state_of(entry: dict[str, Any]) -> str:
    """The fields that are specific to the object's kind, as text."""
    return " ".join(f"{key}={value}" for key, value in entry.items() if key not in _COMMON_KEYS)


def holders_of(entry: dict[str, Any]) -> list[dict[str, Any]]:
    """Copies of the object's holders, with the thread added where the object names one, as a lock does."""
    return [({"thread": entry["thread"]} if entry.get("thread") else {}) | holder for holder in entry["holders"]]


def chain_of(entry: dict[str, Any], everything: Sequence[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """The object that the holder of `entry` waits for, then what that one's holder waits for, and so on. If the last
    one repeats an earlier one, the chain is a deadlock.
    """
    waits = {
        (waiter["session"], waiter["thread"]): each
        for each in everything
        for waiter in each["waiters"]
        if waiter["thread"]
    }
    seen = []
    while entry["holders"] and (place := (entry["namespace"], entry["name"])) not in seen:
        seen.append(place)
        holder = holders_of(entry)[0]
        following = waits.get((holder["session"], holder.get("thread")))
        if following is None:
            return
        yield following
        entry = following
