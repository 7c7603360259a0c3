# SPDX-License-Identifier: Apache-2.0
"""How an item is put into a shared queue and taken out. One that is too large for one call is sent ahead in parts, and
an item reference is put in its place.

The getter of an item reference fetches the parts, and then confirms that the item has arrived. If it is interrupted or
its session ends before that, the item reference goes back to the head of its queue, like any other item.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dthreading._client.calls import runtime
from dthreading._client.session.calls import CALL, GET, GET_NOWAIT, PUT, READ, Answer
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, ItemUnreadable, LimitExceeded, LockLost, OutcomeUnknown
from dthreading.wire.limits import ITEM_BYTES_MAX, PART_BYTES
from dthreading.wire.values import decode_item
from dthreading.wire.vouchers import RANDOM_BYTES, is_item_ref, item_ref_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from dthreading._client.proxies.proxy import Proxy
    from dthreading._client.session.calls import CallPolicy
    from dthreading.wire.values import Priority, Serializer

__all__ = ["decode", "get", "has_arrived", "put", "receive", "send", "split", "too_large"]

_ENDS_TRANSFER = CALL._replace(gives_back=True)


def put(queue: Proxy, body: bytes, priority: Priority | None, policy: CallPolicy, seconds: float | None = None) -> None:
    """Puts an encoded item, whatever its size. It waits for room if the policy is PUT."""
    item = body if len(body) <= ITEM_BYTES_MAX else send(queue, body)
    try:
        queue._proxy_call("put", (policy is PUT, item, priority, runtime.thread_token()), policy, seconds)
    except BaseException:
        _give_up(queue, item)
        raise


def get(queue: Proxy, seconds: float | None) -> Answer:
    """The bytes of the next item, whatever its size. `seconds`: 0 not to wait, None to wait for ever."""
    until = monotonic() + seconds if seconds else None
    while True:
        waits = seconds != 0
        answer = queue._proxy_call(
            "get", (waits, runtime.thread_token()), GET if waits else GET_NOWAIT, seconds or None
        )
        if not is_item_ref(answer.value):
            return answer
        if (body := receive(queue, answer.value)) is not None:
            return Answer(body, answer.session)
        if until is not None:
            seconds = max(0.0, until - monotonic())


def decode(queue: Proxy, body: bytes, serializer: Serializer | None) -> Any:
    """Decodes an item that was taken from `queue`. If that fails, the error carries its bytes."""
    try:
        return decode_item(body, serializer)
    except Exception as error:
        what = f"an item of {len(body)} bytes was taken from {queue._proxy_target} and cannot be read here"
        raise ItemUnreadable(f"{what} (its bytes are this error's `payload`): {error!r}", body) from error


# --- large items


def split(body: bytes) -> tuple[bytes, Iterator[tuple[bytes, int, bytes]]]:
    """The bytes to put for this item, and the arguments of the `add_part` calls that must come first."""
    if len(body) <= ITEM_BYTES_MAX:
        return body, iter(())
    item_ref, starts = item_ref_of(os.urandom(RANDOM_BYTES)), range(0, len(body), PART_BYTES)
    return item_ref, ((item_ref, index, body[start : start + PART_BYTES]) for index, start in enumerate(starts))


def too_large(body: bytes) -> LimitExceeded:
    """The error for a group that is too old to know `add_part`."""
    return LimitExceeded(
        f"an item of {len(body)} bytes; at most {ITEM_BYTES_MAX} (ITEM_BYTES_MAX) can be queued until all replicas are"
        " of version 0.2.0 or later"
    )


def send(queue: Proxy, body: bytes) -> bytes:
    """Returns the bytes to put: the item itself or, after sending its parts, their item reference."""
    item, parts = split(body)
    try:
        for part in parts:
            queue._proxy_call("add_part", part, CALL)
    except TypeError:
        raise too_large(body) from None
    except BaseException:
        _give_up(queue, item)
        raise
    return item


def _give_up(queue: Proxy, item: bytes) -> None:
    """Cleans up after a failed put or get: drops parts that were not put, or returns the item to its queue."""
    if is_item_ref(item):
        with suppress(DThreadingError):  # then the end of the session does it
            queue._proxy_call("give_up", (item,), _ENDS_TRANSFER)


def receive(queue: Proxy, item_ref: bytes) -> bytes | None:
    """Fetches the item of an item reference. None: the session has ended, and the item reference has gone back to the
    queue.
    """
    parts: list[bytes] = []
    try:
        while (part := queue._proxy_call("part", (item_ref, len(parts)), READ).value) is not None:
            parts.append(part)
        body = b"".join(parts)
        return body if has_arrived(queue, item_ref) else None
    except LockLost:
        return None
    except BaseException:
        _give_up(queue, item_ref)
        raise


def has_arrived(queue: Proxy, item_ref: bytes) -> bool:
    """Confirms the arrival. False: the item reference has already gone back to the queue."""
    try:
        with suppress(OutcomeUnknown):  # deliver twice rather than never, as for a small item
            queue._proxy_call("arrived", (item_ref,), _ENDS_TRANSFER)
    except LockLost:
        return False
    return True
