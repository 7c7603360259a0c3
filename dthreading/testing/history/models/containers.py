# SPDX-License-Identifier: Apache-2.0
"""The models of the containers: Python's own `dict`, `list` and `set`.

An operation has the name of their method, without underscores. Namespace and Value are dicts of their attributes. There
are two more operations: `replace(key, old, new)` is the write of a `change` whose function got `old`, and
`wait_for(key)` answers the value. `set`, `add`, `touch` and `increment` have the arguments (key, value, ttl). A history
has no clock, so an entry with a time to live may vanish at any moment, but for good.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations
from typing import Any, Final

from dthreading.testing.history.models.model import Answers, Model
from dthreading.testing.history.recorded import Call, Error, freeze

__all__ = ["Array", "Dict", "List", "Namespace", "Set", "Value"]

_SPECIAL: Final = frozenset({"getitem", "setitem", "delitem", "contains", "len"})
_WITH_TTL: Final = frozenset({"set", "add", "touch", "increment"})
_OF_ALL_KEYS: Final = frozenset({"len", "copy", "popitem", "update"})


class Content:
    """A dict, list or set as a hashable state, with the keys that may expire. It is never changed."""

    def __init__(self, data: Any, expiring: frozenset[Any] = frozenset()) -> None:
        self.data, self.expiring = data, expiring and expiring.intersection(data)
        self._frozen = freeze(list(data.items()) if isinstance(data, dict) else data), self.expiring

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Content) and self._frozen == other._frozen

    def __hash__(self) -> int:
        return hash(self._frozen)

    def __repr__(self) -> str:
        return repr(self.data)


class Dict(Model):
    """`dthreading.Dict`.

    Args:
        content: what it holds when the history begins.

    """

    _type: Any = dict

    def __init__(self, content: Any = ()) -> None:
        super().__init__()
        self._content = Content(self._type(content))

    def initial(self) -> Content:
        return self._content

    def answers(self, state: Content, call: Call, part: str) -> Answers:
        return [answer for expired in _after_expiry(state, call, part) for answer in self._answers(expired, call, part)]

    def _answers(self, state: Content, call: Call, part: str) -> Answers:
        data = state.data.copy()
        try:
            if part in _WITH_TTL:
                return [_with_ttl(data, state.expiring, part, *call.arguments)]
            if part == "wait_for":
                return self._wait_for(state, call)
            if part == "replace":
                return self._replace(data, state.expiring, *call.arguments)
            answer = getattr(data, f"__{part}__" if part in _SPECIAL else part)(*call.arguments)
        except (KeyError, IndexError, ValueError) as error:
            return [(Error(type(error).__name__), state)]
        assigned = (
            call.arguments[0]
            if part == "update" and state.expiring
            else call.arguments[:1]
            if part == "setitem"
            else ()
        )
        return [(answer, Content(data, state.expiring and state.expiring.difference(assigned)))]

    def _wait_for(self, state: Content, call: Call) -> Answers:
        """The predicate is not recorded, so the wait may time out, or go on, in any state."""
        if not call.is_settled:
            return []
        if not call.arguments:
            return [(Error("TimeoutError"), state), (state.data, state)]
        found = [(state.data[key], state) for key in call.arguments if key in state.data]
        return [(Error("TimeoutError"), state), *found]

    def _replace(self, data: Any, expiring: frozenset[Any], key: Any, old: Any, new: Any, *default: Any) -> Answers:
        if (data.get(key, *default) if default else data[key]) != old:
            return []
        data[key] = new
        return [(None, Content(data, expiring))]


def _after_expiry(state: Content, call: Call, part: str) -> Iterator[Content]:
    """The states in which any of the entries that the call looks at have expired."""
    yield state
    keys = [key for key in state.expiring if part in _OF_ALL_KEYS or call.arguments[:1] == (key,)]
    for count in range(1, len(keys) + 1):
        for gone in combinations(keys, count):
            yield Content({key: value for key, value in state.data.items() if key not in gone}, state.expiring)


def _with_ttl(
    data: dict[Any, Any], expiring: frozenset[Any], part: str, key: Any, value: Any, ttl: float | None
) -> tuple[Any, Content]:
    exists = key in data
    if part == "increment":
        data[key] = data.get(key, 0) + value
    elif part == "set" or (part == "add" and not exists):
        data[key] = value
    if part in {"set", "touch"} or not exists:
        expiring = expiring - {key} if ttl is None else expiring | {key}
    return {"add": not exists, "touch": exists, "increment": data.get(key)}.get(part), Content(data, expiring)


class Set(Dict):
    """`dthreading.Set`."""

    _type = set

    def _answers(self, state: Content, call: Call, part: str) -> Answers:
        if part == "add":
            return [(call.arguments[0] not in state.data, Content(state.data | {*call.arguments}))]
        if part == "pop" and state.data:
            return [(element, Content(state.data - {element})) for element in state.data]
        return super()._answers(state, call, part)


class Namespace(Dict):
    """`dthreading.Namespace`."""


class Value(Dict):
    """`dthreading.Value`, whose only key is "value"."""


class List(Dict):
    """`dthreading.List`."""

    _type = list


class Array(List):
    """`dthreading.Array`."""
