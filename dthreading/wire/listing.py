# SPDX-License-Identifier: Apache-2.0
"""What follows from a replica's list of objects: the same for `dthreading locks`, `why`, `top` and the page."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

__all__ = ["by_urgency", "chain_of", "holders_of", "state_of"]

_COMMON_KEYS: Final = frozenset(
    {"kind", "name", "namespace", "project", "lifetime", "attached", "holders", "waiting", "waiters", "fault"}
)


def by_urgency(objects: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """The longest lines first, and of those the oldest; then what is held: where a group stands still, it is there."""

    def urgency(known: dict[str, Any]) -> tuple[int, bool, float]:
        first = (known["waiters"] or known["holders"] or [{}])[0]
        return -known["waiting"], not known["holders"], -first.get("for_s", 0)

    return sorted(objects, key=urgency)


def state_of(known: dict[str, Any]) -> str:
    """What it says of itself besides what every object says."""
    return " ".join(f"{key}={value}" for key, value in known.items() if key not in _COMMON_KEYS)


def holders_of(known: dict[str, Any]) -> list[dict[str, Any]]:
    """Copies of its holders, with the thread where the object names it, as a lock does of its one."""
    return [({"thread": known["thread"]} if known.get("thread") else {}) | holder for holder in known["holders"]]


def chain_of(known: dict[str, Any], everything: Sequence[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """What the holder of a lock waits for, what the holder of that does, and so on; the last one may be among those
    before it, and then none of them goes on.
    """
    waits = {
        (waiter["session"], waiter["thread"]): each
        for each in everything
        for waiter in each["waiters"]
        if waiter["thread"]
    }
    seen = []
    while known["holders"] and (place := (known["namespace"], known["name"])) not in seen:
        seen.append(place)
        holder = holders_of(known)[0]
        following = waits.get((holder["session"], holder.get("thread")))
        if following is None:
            return
        yield following
        known = following
