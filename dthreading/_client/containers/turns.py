# SPDX-License-Identifier: Apache-2.0
"""Read-modify-writes, which are repeated until no other write comes first.

After a conflict the caller waits for its turn, so that rivals succeed one after the other. A group that is too old or
too busy to give turns leaves them to race.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

from dthreading._client.calls import runtime
from dthreading._client.containers import steps
from dthreading._client.containers.steps import WHOLE, Place, Row, Step, Steps
from dthreading._client.session.calls import CALL, GIVE_BACK, WAIT_EVENT
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, LimitExceeded

__all__ = ["modify", "remove_first", "repeat", "rewrite", "thin"]

T = TypeVar("T")

CONTENDED_MAX: Final = 1000
"""The most places that are remembered as contended."""

_contended: Final[dict[tuple[str, Place], bytes]] = {}
"""By container and place, the keys whose last change had to wait. The next one asks for its turn at once."""


def _ask_for_turn(operation: str, argument: object) -> Steps[Any]:
    """The group's answer; false if there is no turn to be had."""
    with suppress(TypeError, LimitExceeded):
        return (yield Step(operation, (argument, runtime.thread_token()), WAIT_EVENT))
    return None


def _pass_on(key: bytes | None) -> Steps[None]:
    with suppress(DThreadingError):  # then the turn times out
        yield Step("end_turn", (key,), GIVE_BACK)


def _in_turn(key: bytes | None, work: Steps[T]) -> Steps[T]:
    """Does `work`, and passes the turn on if that fails."""
    try:
        return (yield from work)
    except GeneratorExit:
        raise
    except BaseException:
        yield from _pass_on(key)
        raise


# --- of one entry


def modify(place: Place, function: Callable[[Row | None], bytes], container: str = "") -> Steps[Row]:
    """Replaces an entry's value by what `function` makes of the entry, atomically, and returns the new entry.

    The function is called again whenever another write came first. For a missing element of a sequence it must raise.
    `container` is the name under which contention is remembered.
    """
    key, has_turns = _contended.get((container, place)), True
    row = None if key else (yield from steps.fetch(place))
    while True:
        turn = (yield from _ask_for_turn("key_turn", key)) if key else None
        if key and turn:
            _note_contention((container, place), key if turn[0] else None)
            row = yield from _whole(place, turn[1] if isinstance(place, bytes) else None)
        elif key:
            has_turns, row = False, (yield from steps.fetch(place))
        attempt = _attempt(place, function, row)
        is_done, entry = yield from (_in_turn(key, attempt) if turn else attempt)
        if is_done:
            if turn and entry is row:
                yield from _pass_on(key)
            assert entry is not None
            return entry
        # Whoever loses the race to add a key has usually nothing left to do, as in `setdefault`.
        key = row.key if row is not None and has_turns else None
        if key is None:
            row = yield from _whole(place, entry)


def _attempt(place: Place, function: Callable[[Row | None], bytes], row: Row | None) -> Steps[tuple[bool, Row | None]]:
    value = function(row)
    if row is not None and value == row.value:
        return True, row
    return (yield from steps.store_if(place, value, 0 if row is None else row.version))


def _whole(place: Place, entry: Any) -> Steps[Row | None]:
    """The entry of an answer, if that has its value; else as it is now."""
    return Row(*entry) if entry is not None and entry[1] else (yield from steps.fetch(place))


def _note_contention(where: tuple[str, Place], key: bytes | None) -> None:
    if len(_contended) >= CONTENDED_MAX:
        _contended.clear()
    if key is None:
        _contended.pop(where, None)
    else:
        _contended[where] = key


# --- of the whole container


def repeat(attempt: Callable[[bool], Steps[bool]]) -> Steps[None]:
    """Makes attempts until one returns True. Each is told whether it has the turn, during which other writers wait.

    The turn lasts three times as long as the first attempt took, and twice as long again after each failure.
    """
    began = monotonic()
    if (yield from attempt(False)):
        return
    turn_s = 1 + 3 * (monotonic() - began)
    while True:
        has_turn = yield from _ask_for_turn("whole_turn", int(min(turn_s, 1e6) * 1000))
        if (yield from (_in_turn(None, attempt(True)) if has_turn else attempt(False))):
            return
        turn_s *= 2


def rewrite(function: Callable[[list[bytes]], object]) -> Steps[None]:
    """Lets `function` change the list of a sequence's values in place, atomically. It may be called more than once."""

    def attempt(_: bool) -> Steps[bool]:
        rows, version = yield from steps.snapshot()
        values = [row.value for row in rows]
        function(values)
        return (yield from steps.splice(WHOLE, values, version))

    return repeat(attempt)


def remove_first(matches: Callable[[Row], bool]) -> Steps[bytes]:
    """Removes the first element of a sequence that matches, and returns its key. Raises ValueError if there is none."""
    key = b""

    def attempt(has_turn: bool) -> Steps[bool]:
        nonlocal key
        rows, version = yield from steps.snapshot()
        index = next((at for at, row in enumerate(rows) if matches(row)), None)
        if index is None:
            raise ValueError("list.remove(x): x not in list")
        key = rows[index].key
        if has_turn:
            return bool((yield Step("thin", (index, index + 1, 1, version), CALL)))
        return (yield from steps.delete(index, rows[index].version)) is not None

    yield from repeat(attempt)
    return key


def thin(where: slice) -> Steps[None]:
    """Removes a slice with a step."""
    try:
        yield Step("thin", (where.start, where.stop, where.step, None), CALL)
    except TypeError:  # the group is too old
        yield from rewrite(lambda values: values.__delitem__(where))
