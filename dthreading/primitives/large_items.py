# SPDX-License-Identifier: Apache-2.0
"""Items that are too large for one call: their parts go ahead, one by one, and a voucher is put in their place.

The getter of a voucher fetches the parts, and then confirms that the item has arrived. If it is interrupted or its
session ends before that, the voucher goes back to the head of its queue, like any other item.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from dthreading.connection.os_calls import monotonic
from dthreading.errors import DThreadingError, LimitExceeded, LockLost, OutcomeUnknown
from dthreading.session.calls import CALL, GET, GET_NOWAIT, READ, Answer
from dthreading.wire.limits import ITEM_BYTES_MAX, PART_BYTES
from dthreading.wire.vouchers import RANDOM_BYTES, is_voucher, voucher_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from dthreading.primitives.proxy import Proxy

__all__ = ["get", "give_up", "has_arrived", "receive", "send", "split", "too_large"]


def split(body: bytes) -> tuple[bytes, Iterator[tuple[bytes, int, bytes]]]:
    """The bytes to put for this item, and the arguments of the `add_part` calls that must come first."""
    if len(body) <= ITEM_BYTES_MAX:
        return body, iter(())
    voucher, starts = voucher_of(os.urandom(RANDOM_BYTES)), range(0, len(body), PART_BYTES)
    return voucher, ((voucher, index, body[start : start + PART_BYTES]) for index, start in enumerate(starts))


def too_large(body: bytes) -> LimitExceeded:
    """The error for a group that is too old to know `add_part`."""
    return LimitExceeded(
        f"an item of {len(body)} bytes; at most {ITEM_BYTES_MAX} (ITEM_BYTES_MAX) can be queued until all replicas are"
        " of version 0.2.0 or later"
    )


def send(queue: Proxy, body: bytes) -> bytes:
    """Returns the bytes to put: the item itself or, after sending its parts, their voucher."""
    item, parts = split(body)
    try:
        for part in parts:
            queue._ask("add_part", part, CALL)
    except TypeError:
        raise too_large(body) from None
    except BaseException:
        give_up(queue, item)
        raise
    return item


def give_up(queue: Proxy, item: bytes) -> None:
    """Cleans up after a failed put or get: drops parts that were not put, or returns the voucher to its queue."""
    if is_voucher(item):
        with suppress(DThreadingError):  # then the end of the session does it
            queue._ask("give_up", (item,), CALL)


def get(queue: Proxy, thread: int, seconds: float | None, *, waits: bool) -> Answer:
    """The bytes of the next item, whatever its size."""
    until = None if seconds is None else monotonic() + seconds
    while True:
        answer = queue._ask("get", (waits, thread), GET if waits else GET_NOWAIT, seconds if waits else None)
        if not is_voucher(answer.value):
            return answer
        if (body := receive(queue, answer.value)) is not None:
            return Answer(body, answer.session)
        if until is not None:
            seconds = until - monotonic()
            waits = waits and seconds > 0


def receive(queue: Proxy, voucher: bytes) -> bytes | None:
    """Fetches the item of a voucher. None: the session has ended, and the voucher has gone back to the queue."""
    parts: list[bytes] = []
    try:
        while (part := queue._ask("part", (voucher, len(parts)), READ).value) is not None:
            parts.append(part)
        body = b"".join(parts)
        return body if has_arrived(queue, voucher) else None
    except LockLost:
        return None
    except BaseException:
        give_up(queue, voucher)
        raise


def has_arrived(queue: Proxy, voucher: bytes) -> bool:
    """Confirms the arrival. False: the voucher has already gone back to the queue."""
    try:
        with suppress(OutcomeUnknown):  # deliver twice rather than never, as for a small item
            queue._ask("arrived", (voucher,), CALL)
    except LockLost:
        return False
    return True
