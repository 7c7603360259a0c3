# SPDX-License-Identifier: Apache-2.0
"""Whether the loss of one zone would stop the group: said wherever somebody looks at its members or changes them."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["crowded"]


def crowded(answers: Iterable[dict[str, Any]]) -> str:
    """A warning if a majority of the members is in one zone; else ""."""
    members = [answer for answer in answers if answer.get("member") and "database" not in answer]
    zones = Counter(zone for member in members if (zone := member.get("zone")))
    zone, count = max(zones.items(), key=lambda each: each[1], default=("", 0))
    if len(members) < 2 or 2 * count <= len(members):
        return ""
    return (
        f"{count} of the {len(members)} members are in the zone {zone!r}: when that is gone, nothing is decided."
        " `dthreading members replace` moves one of them"
    )
