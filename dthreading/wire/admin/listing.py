# SPDX-License-Identifier: Apache-2.0
"""Sorts and interprets a replica's list of objects, for `dthreading locks`, `why`, `top` and the page."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

__all__ = ["backlog_of", "by_urgency", "chain_of", "holders_of", "state_of"]

_COMMON_KEYS: Final = frozenset(
    {"kind", "name", "namespace", "project", "lifetime", "attached", "holders", "waiting", "waiters", "fault"}
)


def by_urgency(objects: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Most waiters first, then held objects, then the fullest queue or the oldest wait or hold."""

    def urgency(entry: dict[str, Any]) -> tuple[int, bool, int, float]:
        first = (entry["waiters"] or entry["holders"] or [{}])[0]
        return -entry["waiting"], not entry["holders"], -backlog_of(entry).get("queued", 0), -first.get("for_s", 0)

    return sorted(objects, key=urgency)


def backlog_of(entry: dict[str, Any]) -> dict[str, int]:
    """A queue's counts of items: "queued", and where it has them "unfinished" and "failed". Empty for other objects."""
    if not entry["kind"].endswith("Queue"):
        return {}
    counts = {"queued": entry["size"], "unfinished": entry["unfinished"], "failed": entry.get("failed")}
    if entry["kind"] == "SimpleQueue":
        del counts["unfinished"]
    return {what: count for what, count in counts.items() if count is not None}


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
