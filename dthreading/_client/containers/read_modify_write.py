# SPDX-License-Identifier: Apache-2.0
"""Changes an entry or a whole container atomically: reads it, computes the new content, and writes that.

Two processes may both read a counter's 5, and both compute 6. So each write names the version that was read, and the
group refuses the second one. That process then starts again. This is an ordinary compare-and-set.

With many rivals, most attempts would fail, and a slow one might never succeed. So after a conflict the caller waits for
its *turn*, and the rivals succeed one after the other. A turn is for one key or for the whole container, and ends with
the next write to it or after a time. A group that is too busy to give turns leaves the rivals to race.

Invariant: a turn only saves attempts. The version alone decides whether a write succeeds.
"""

import operator
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

from dthreading._client.containers import operations
from dthreading._client.containers.operations import Place, Row, Step, Steps, StoreOutcome
from dthreading._client.session.calls import GIVE_BACK, WAIT_EVENT
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, LimitExceeded

CONTENDED_MAX: Final = 1000
"""The most places that are remembered as contended."""

TURN_S_MAX: Final = 1e6
"""Keeps the doubled length of a turn small enough to be sent. The group grants far less."""

TURN_BASE_S: Final = 1
TURN_FACTOR: Final = 3
"""The first turn for a whole container lasts `TURN_BASE_S + TURN_FACTOR * (duration of the failed attempt)`."""

_WHOLE_CONTAINER: Final = None
"""Takes the place of a key, for the turn that holds back all other writers."""

_ANY_CONTAINER: Final = ""
"""The name under which contention is remembered for all callers that do not name their container."""

_contended: Final[dict[tuple[str, Place], bytes]] = {}
"""The keys whose last change had to wait, by container and place. The next change asks for its turn at once."""


def _ask_for_turn(operation: str, argument: object) -> Steps[Any]:
    """Waits for a turn, and returns the group's answer, or None if the group has refused."""
    with suppress(LimitExceeded):
        return (yield Step(operation, (argument, runtime.thread_token()), WAIT_EVENT))
    return None


def _end_turn(key: bytes | None) -> Steps[None]:
    """Ends the caller's turn without a write."""
    with suppress(DThreadingError):  # then the turn times out
        yield Step("end_turn", (key,), GIVE_BACK)


def _in_turn[T](key: bytes | None, work: Steps[T]) -> Steps[T]:
    """Does `work`, and ends the turn if that fails."""
    try:
        return (yield from work)
    except GeneratorExit:
        raise  # a generator that is being closed cannot make another call
    except BaseException:
        yield from _end_turn(key)
        raise


# --- changes of one entry


def modify(
    place: Place,
    function: Callable[[Row | None], bytes],
    container: str = _ANY_CONTAINER,
    *,
    takes_turns: bool = True,
    ttl_us: int | None = None,
    known: Row | None = None,
) -> Steps[Row]:
    """Replaces an entry's value by what `function` makes of the entry, atomically, and returns the new entry.

    The function is called again whenever another write came first. For a missing element of a sequence it must raise.
    `container` is the name under which contention is remembered. Without `takes_turns` it only retries. `ttl_us` is a
    new time to live, for an entry that is written.

    `known` is the entry as the caller last saw it, which saves a read if it is still the same. Give it only if
    `function` has no side effects, and raises nothing but `LimitExceeded` because of the entry's content.
    """
    # These three carry over from one attempt to the next.
    may_ask_for_turn = takes_turns
    turn_key = None  # the key whose turn the next attempt waits for
    latest: Row | None = None  # the entry, if the last answer had it
    if may_ask_for_turn:
        turn_key = _contended.get((container, place))
    if known is not None and turn_key is None:
        is_stored, latest = yield from _attempt_without_read(place, function, known, ttl_us)
        if is_stored:
            assert latest is not None
            return latest
    while True:
        has_turn = False
        if turn_key is not None:
            has_turn, latest = yield from _wait_for_turn(container, place, turn_key)
            may_ask_for_turn = has_turn  # a group that has refused a turn is not asked again
        row = latest
        if row is None or row.value == operations.OMITTED:
            row = yield from operations.fetch(place)
        if has_turn:
            is_done, latest = yield from _attempt_in_turn(place, function, row, turn_key, ttl_us)
        else:
            is_done, latest = yield from _attempt(place, function, row, ttl_us)
        if is_done:
            assert latest is not None
            return latest
        turn_key = None
        # Whoever loses the race to add a key has usually nothing left to do, as in `setdefault`.
        if may_ask_for_turn and row is not None:
            turn_key = row.key


def _attempt(
    place: Place, function: Callable[[Row | None], bytes], row: Row | None, ttl_us: int | None
) -> Steps[StoreOutcome]:
    """Makes one compare-and-set. If the value stays the same, nothing is written, and the entry is `row` itself."""
    value = function(row)
    if row is None:
        return (yield from operations.store_if(place, value, operations.ABSENT, ttl_us))
    if value == row.value:
        return True, row
    return (yield from operations.store_if(place, value, row.version, ttl_us))


def _attempt_without_read(
    place: Place, function: Callable[[Row | None], bytes], known: Row, ttl_us: int | None
) -> Steps[StoreOutcome]:
    """Makes an `_attempt` with an entry that may be out of date. Only a successful write shows that it is not."""
    with suppress(LimitExceeded):  # the present value may be smaller, or need no write
        value = function(known)
        if value != known.value:
            return (yield from operations.store_if(place, value, known.version, ttl_us))
    return False, None


def _attempt_in_turn(
    place: Place, function: Callable[[Row | None], bytes], row: Row | None, key: bytes | None, ttl_us: int | None
) -> Steps[StoreOutcome]:
    """Makes an `_attempt` for a caller that has the turn of `key`, and sees to it that the turn ends."""
    is_done, latest = yield from _in_turn(key, _attempt(place, function, row, ttl_us))
    if is_done and latest is row:  # a write ends the turn, but nothing was written
        yield from _end_turn(key)
    return is_done, latest


def _wait_for_turn(container: str, place: Place, key: bytes) -> Steps[tuple[bool, Row | None]]:
    """Waits for the turn of `key`, the entry at `place`, and records in `_contended` whether it had to wait.

    Returns whether the turn was granted, and the entry if the answer shows it.
    """
    answer = yield from _ask_for_turn("key_turn", key)
    if not answer:
        return False, None
    has_waited, entry = answer
    if len(_contended) >= CONTENDED_MAX:
        _contended.clear()
    if has_waited:
        _contended[container, place] = key
    else:
        _contended.pop((container, place), None)
    if entry is None or isinstance(place, int):  # an index may mean another entry by now
        return True, None
    return True, Row(*entry)


# --- changes of the whole container


def repeat(attempt: Callable[[bool], Steps[bool]]) -> Steps[None]:
    """Calls `attempt(has_turn)` until it returns True.

    The first attempt has no turn. Each later one asks for the turn of the whole container, whose length doubles after
    each failure.
    """
    began = monotonic()
    has_turn = False
    is_done = yield from attempt(has_turn)
    turn_s = TURN_BASE_S + TURN_FACTOR * (monotonic() - began)
    while not is_done:
        turn_ms = int(min(turn_s, TURN_S_MAX) * 1000)
        answer = yield from _ask_for_turn("whole_turn", turn_ms)
        has_turn = bool(answer)
        work = attempt(has_turn)
        if has_turn:
            work = _in_turn(_WHOLE_CONTAINER, work)
        is_done = yield from work
        turn_s *= 2


def rewrite(function: Callable[[list[bytes]], object]) -> Steps[None]:
    """Lets `function` change the list of a sequence's values in place, atomically. It may be called more than once.

    Replacing an element costs the group several times as much as reading it, so the elements that stay in place at
    either end are not written. After an `append` to a sorted list, `sort` writes only from the new element's place on.
    """

    def attempt(_has_turn: bool) -> Steps[bool]:
        entries = yield from operations.snapshot()
        before, after = entries.values, entries.values.copy()
        function(after)
        head = _count_unmoved(before, after)
        tail = _count_unmoved(reversed(before[head:]), reversed(after[head:]))
        changed = after[head : len(after) - tail]
        return (yield from operations.splice(slice(head, len(before) - tail), changed, entries.version))

    return repeat(attempt)


def _count_unmoved(before: Iterable[bytes], after: Iterable[bytes]) -> int:
    """Returns how many leading elements are the same objects in both.

    Equal bytes are not enough. If `reverse` swaps two empty dicts, another process that holds the first one must not go
    on writing to the first entry.
    """
    return sum(takewhile(bool, map(operator.is_, before, after, strict=False)))


def remove_first(matches: Callable[[Row], bool]) -> Steps[bytes]:
    """Removes the first element of a sequence that matches, and returns its key. Raises ValueError if there is none."""
    key: bytes | None = None

    def attempt(has_turn: bool) -> Steps[bool]:
        nonlocal key
        entries = yield from operations.snapshot()
        rows, version = entries.rows, entries.version
        index = next((position for position, row in enumerate(rows) if matches(row)), None)
        if index is None:
            raise ValueError("list.remove(x): x not in list")
        key = rows[index].key
        # `delete` depends only on the element's version, so it conflicts less often. But the turn would hold it back,
        # as it does every write that is not conditional on the version of the whole container.
        if has_turn:
            return (yield from operations.cut_extended(slice(index, index + 1, 1), version))
        removed = yield from operations.delete(index, rows[index].version)
        return removed is not None

    yield from repeat(attempt)
    assert key is not None
    return key
