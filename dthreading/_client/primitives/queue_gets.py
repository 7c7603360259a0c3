# SPDX-License-Identifier: Apache-2.0
"""How items are taken out of a shared queue, so that the caller either gets them or they go back.

An interrupted call is undone by the group until its answer is acknowledged. After that the items are put back. The
getter of an item reference fetches the parts and then confirms their arrival, which is that item's acknowledgement.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from queue import Empty
from typing import Any, Final

from dthreading._client.primitives import queue_items
from dthreading._client.primitives.queue_items import Calls, Timer
from dthreading._client.primitives.queue_tasks import Block, is_inside_block_of
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import CALL, GET, GET_NOWAIT, Answer, CallPolicy
from dthreading._client.session.endings import USES
from dthreading.errors import DThreadingError, ItemUnreadable, LockLost, OutcomeUnknown, is_too_old
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX, cut, sizes_of
from dthreading.wire.kinds.deliveries import FAILURES_SINCE
from dthreading.wire.kinds.item_refs import is_item_ref
from dthreading.wire.values import Priority, decode_item, decode_items

__all__ = ["bodies_in", "confirm", "decode", "put_back", "take"]

_CONFIRM: Final = CALL._replace(parks=True, gives_back=True)
_FETCH: Final = CallPolicy(parks=True, on_lost=USES)
"""These two are made in the session that got the item reference, and wait for as long as that lasts."""


async def take(calls: Calls, most: int, timer: Timer, block: Block | None) -> list[Any]:
    """Takes from one to `most` items, for the `with task()` block if there is one.

    Its callers return the result without calling anything else, so no interrupt can come in between.
    """
    answers: list[Answer] = []
    policy = (GET if timer.waits else GET_NOWAIT).received_by(answers.append)
    token, within = (0, 0) if block is None else (block.token, block.session)
    wanted = (min(most, BATCH_ITEMS_MAX), token) if most > 1 or token else ()
    operation, arguments = "get_many" if wanted else "get", (timer.waits, calls.token, *wanted)
    is_nested = (within and timer.waits) or is_inside_block_of(calls.queue)  # a subclass may get twice for a block
    large, is_noted = None, False
    try:
        while True:
            answer = None
            if is_nested:
                nested = (timer.waits, calls.token, *(wanted or (1, 0)))
                answer = await _unless_too_old(calls.call("get_in_block", nested, policy, timer.left(), within))
            value, session = answer or await calls.call(operation, arguments, policy, timer.left(), within)
            bodies = bodies_in(value)
            if not is_item_ref(bodies[0]):
                break
            with suppress(LockLost):  # the session has ended, which has returned the item
                large = await _fetch(calls, bodies[0], session)
                confirm(calls, bodies[0], session)
                bodies = [large]
                break
            large = None
            if timer.waits and timer.is_over:
                raise Empty  # noqa: TRY301 - there is nothing left to undo
        is_noted = True
        if block is None:
            calls.note_taken(session, len(bodies))
        else:
            block.took(calls.queue, session, len(bodies))
        return decode(calls.queue, bodies, "was taken from")
    except ItemUnreadable:
        raise
    except BaseException:
        if answers:
            _undo(calls, answers[-1], large, block, is_noted=is_noted)
        raise


async def _unless_too_old(call: Awaitable[Answer]) -> Answer | None:
    try:
        return await call
    except TypeError as error:
        if is_too_old(error, FAILURES_SINCE):
            return None
        raise


def bodies_in(value: bytes | tuple[bytes, bytes]) -> list[bytes]:
    """The items in the answer to `get` or `get_many`."""
    return [value] if isinstance(value, bytes) else cut(value[1], sizes_of(value[0]))


async def _fetch(calls: Calls, item_ref: bytes, session: int) -> bytes:
    parts: list[bytes] = []
    while (part := (await calls.call("part", (item_ref, len(parts)), _FETCH, None, session)).value) is not None:
        parts.append(part)
    return b"".join(parts)


def confirm(calls: Calls, item_ref: bytes, session: int) -> None:
    """Confirms the arrival of a large item. It always blocks, so that no cancellation comes in between."""
    with suppress(OutcomeUnknown):  # deliver twice rather than never, as for a small item
        calls.queue._proxy_call("arrived", (item_ref,), _CONFIRM, within=session)


def decode(queue: Any, bodies: list[bytes], relation: str) -> list[Any]:
    """The items. If one cannot be read, the error carries the whole batch, so that nothing is lost."""
    try:
        return decode_items(bodies, queue._serializer)
    except Exception:
        items, failures = [], []
        for body in bodies:
            try:
                items.append(decode_item(body, queue._serializer))
            except Exception as failure:  # noqa: BLE001 - it becomes the cause
                failures.append((body, failure))
        if not failures:  # no item has caused it, but a signal handler
            raise
    body, cause = failures[0]
    what = f"an item of {len(body)} bytes {relation} {queue._proxy_target} and cannot be read here"
    error = ItemUnreadable(f"{what} (its bytes are this error's `payload`): {cause!r}", body)
    vars(error).update(items=items, payloads=bodies)
    raise error from cause


def _undo(calls: Calls, answer: Answer, large: bytes | None, block: Block | None, *, is_noted: bool) -> None:
    """Returns the items of an answer that has not reached the caller. `large`: the item, if it was fetched."""
    bodies, session = bodies_in(answer.value), answer.session
    if is_item_ref(bodies[0]) and large is None:
        calls.give_up(bodies[0], session)
    elif block is not None:
        block.session = session  # its end returns them
    else:
        if is_noted:
            calls.note_taken(session, -len(bodies))
        if large is not None:
            with suppress(DThreadingError):  # it was confirmed already
                confirm(calls, bodies[0], session)
            bodies = [large]
        put_back(calls, bodies, [_priority_of(calls.queue, body) for body in bodies], session)


def _priority_of(queue: Any, body: bytes) -> Priority | None:
    if queue._proxy_kind == "PriorityQueue":
        with suppress(Exception):  # without a priority it goes to the tail
            priority: Priority = queue._proxy_priority(decode_item(body, queue._serializer))
            return priority
    return None


def put_back(calls: Calls, bodies: list[bytes], priorities: list[Priority | None], session: int) -> None:
    """Returns the items of the caller's latest get. An error is only logged: the interrupt must reach the caller."""
    try:
        items = tuple([queue_items.send(calls.queue, body) for body in bodies])
        calls.give_back("put_back", (calls.token, items, tuple(priorities)), session)
    except Exception as error:  # noqa: BLE001 - logged
        logger.warning("%s: an interrupted get could not put its items back: %r", calls.queue._proxy_target, error)
