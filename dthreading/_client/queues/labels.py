# SPDX-License-Identifier: Apache-2.0
"""Checks the arguments `id`, `replace`, `lane` and `lane_limit` of a put, which together are the item's *label*."""

from typing import Any, Final
from uuid import UUID

from dthreading.errors import LimitExceeded
from dthreading.wire.kinds.labels import LABEL_BYTES_MAX, WireLabel

__all__ = ["encode_name", "label_in", "label_of"]

_DEFAULTS: Final[dict[str, Any]] = {"id": None, "replace": False, "lane": None, "lane_limit": 1}

_LIMIT_MAX: Final = 2**63 - 1
"""The largest int that can be sent. No lane has that many items."""


def encode_name(name: object, argument: str) -> bytes:
    """Encodes an id or a lane. An int or a UUID equals its text, since one program may have read it from a URL."""
    if isinstance(name, UUID):
        name = str(name)
    if not isinstance(name, str | int) or isinstance(name, bool):
        raise TypeError(f"{argument!r} must be a str, an int or a UUID, not {type(name).__name__}")
    text = str.__str__(name) if isinstance(name, str) else int.__repr__(name)  # the value of an enum, not its name
    if not text:
        raise ValueError(f"{argument!r} must not be empty")
    encoded = text.encode(errors="surrogatepass")
    if len(encoded) > LABEL_BYTES_MAX:
        raise LimitExceeded(f"{argument!r} has {len(encoded)} bytes, and may have {LABEL_BYTES_MAX} (LABEL_BYTES_MAX)")
    return encoded


def label_of(
    kind: str,
    item_id: str | int | UUID | None,
    replace: bool,
    lane: str | int | UUID | None,
    limit: object,
    *,
    inherited: WireLabel | None = None,
) -> WireLabel | None:
    """The label of a put into a queue of that kind, or None if it has neither an id nor a lane.

    `inherited` is the label of a `put_many` that calls a subclass's `put`. Its lane applies unless that gives another.
    """
    if replace and item_id is None:
        raise TypeError("'replace' needs an 'id'")
    if lane is None:
        if limit != 1:
            raise TypeError("'lane_limit' needs a 'lane'")
        if item_id is None:
            return inherited
        _, inherited_lane, inherited_limit, _ = inherited or (b"", b"", 1, False)
        return encode_name(item_id, "id"), inherited_lane, inherited_limit, bool(replace)
    if kind != "Queue":
        raise TypeError(f"a lane keeps the order of its puts, so a {kind} has none: use a Queue")
    if limit is not None and (not isinstance(limit, int) or isinstance(limit, bool)):
        raise TypeError(f"'lane_limit' must be an int or None, not {type(limit).__name__}")
    if limit is not None and limit < 1:
        raise ValueError(f"'lane_limit' must be at least 1, or None for no limit, not {limit}")
    encoded_id = b"" if item_id is None else encode_name(item_id, "id")
    return encoded_id, encode_name(lane, "lane"), min(int(limit or 0), _LIMIT_MAX), bool(replace)


def label_in(kind: str, keywords: dict[str, Any]) -> WireLabel | None:
    """As `label_of`, for a `put` that collects these arguments, since that costs a plain put less."""
    for name in keywords:
        if name not in _DEFAULTS:
            raise TypeError(f"Queue.put() got an unexpected keyword argument {name!r}")
    return label_of(kind, *(_DEFAULTS | keywords).values())
