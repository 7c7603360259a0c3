# SPDX-License-Identifier: Apache-2.0
"""The models of the containers: Python's own `dict`, `list` and `set`.

Operations are named after their methods, without underscores. Namespace and Value are dicts of their attributes. There
are two more operations: `replace(key, old, new)` is the write of a `change` whose function got `old`, and
`wait_for(key)` answers the value. `set`, `add`, `touch` and `increment` have the arguments (key, value, ttl). A history
has no clock, so an entry with a time to live may vanish at any moment, and then stays absent.
"""

from collections.abc import Iterable, Iterator
from itertools import combinations
from typing import Any, Final

from dthreading.testing.history.models.model import Answers, Model, Part
from dthreading.testing.history.recorded import Call, Error, freeze

_SPECIAL_METHODS: Final = frozenset({"getitem", "setitem", "delitem", "contains", "len"})
"""The operations whose methods have double underscores around their names."""
_WITH_TTL: Final = frozenset({"set", "add", "touch", "increment"})
_DEPENDING_ON_ALL_KEYS: Final = frozenset({"len", "copy", "popitem", "update"})
"""The operations that depend on every entry, so that the search must try the expiry of each, and not only of one key.
"""


class Content:
    """A dict, list or set as a hashable state, with the keys that may expire. It is never changed."""

    def __init__(self, data: Any, expiring: frozenset[object] = frozenset()) -> None:
        self.data = data
        if expiring:  # never true for a list, whose elements may be unhashable
            expiring = expiring.intersection(data)
        self.expiring = expiring
        # The order of the keys is part of the state, and `freeze` would drop it.
        ordered = list(data.items()) if isinstance(data, dict) else data
        self._frozen = freeze(ordered), expiring

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Content) and self._frozen == other._frozen

    def __hash__(self) -> int:
        return hash(self._frozen)

    def __repr__(self) -> str:
        return repr(self.data)


class _Container(Model):
    """The base class of the models, which applies each operation to a copy of a built-in container.

    Args:
        content: what it holds when the history begins.

    """

    _type: type
    """The built-in class of the content."""

    def __init__(self, content: Iterable[object] = ()) -> None:
        super().__init__()
        self._content = Content(self._type(content))

    def initial(self) -> Content:
        return self._content

    def answers(self, state: Content, call: Call, part: Part) -> Answers:
        for remaining in _after_expiry(state, call):
            yield from self._answers_without_expiry(remaining, call)

    def _answers_without_expiry(self, state: Content, call: Call) -> Answers:
        """Returns the possible results of the call if no further entry expires."""
        try:
            if call.operation in _WITH_TTL:
                return [_apply_with_ttl(state, call.operation, *call.arguments)]
            if call.operation == "wait_for":
                return _wait_for(state, call)
            if call.operation == "replace":
                return _replace(state, *call.arguments)
            return [_apply_builtin(state, call)]
        except (KeyError, IndexError, ValueError) as error:
            return [(Error(type(error).__name__), state)]


class Dict(_Container):
    """`dthreading.Dict`."""

    _type = dict


class Set(_Container):
    """`dthreading.Set`."""

    _type = set

    def _answers_without_expiry(self, state: Content, call: Call) -> Answers:
        if call.operation == "add":
            (element,) = call.arguments
            is_new = element not in state.data
            return [(is_new, Content(state.data | {element}))]
        if call.operation == "pop" and state.data:  # it may remove any element
            return [(element, Content(state.data - {element})) for element in state.data]
        return super()._answers_without_expiry(state, call)


class Namespace(Dict):
    """`dthreading.Namespace`."""


class Value(Dict):
    """`dthreading.Value`, whose only key is "value"."""


class List(_Container):
    """`dthreading.List`."""

    _type = list


class Array(List):
    """`dthreading.Array`."""


def _apply_builtin(state: Content, call: Call) -> tuple[object, Content]:
    """Calls the method of the built-in container. Returns its answer and the next state."""
    data = state.data.copy()
    method = f"__{call.operation}__" if call.operation in _SPECIAL_METHODS else call.operation
    answer = getattr(data, method)(*call.arguments)
    expiring = state.expiring
    if expiring:  # a plain assignment removes the time to live
        expiring = expiring.difference(_assigned_keys(call))
    return answer, Content(data, expiring)


def _assigned_keys(call: Call) -> Iterable[object]:
    """Returns the keys that the call overwrites without giving a time to live."""
    match call.operation, call.arguments:
        case "update", (entries, *_):
            return list(entries)
        case "setitem", (key, *_):
            return [key]
    return []


def _after_expiry(state: Content, call: Call) -> Iterator[Content]:
    """Yields `state`, and then the state after the expiry of each subset of the entries that the call depends on."""
    yield state
    keys = list(state.expiring)
    if call.operation not in _DEPENDING_ON_ALL_KEYS:
        keys = [key for key in keys if call.arguments[:1] == (key,)]  # only the key that the call names
    for count in range(1, len(keys) + 1):
        for expired in combinations(keys, count):
            yield Content({key: value for key, value in state.data.items() if key not in expired}, state.expiring)


def _apply_with_ttl(
    state: Content, operation: str, key: object, value: object, ttl: float | None
) -> tuple[object, Content]:
    """Applies one of a Dict's operations with a time to live. Returns its answer and the next state."""
    data = state.data.copy()
    expiring = state.expiring
    exists = key in data
    answer: object = None
    match operation:
        case "set":
            data[key] = value
        case "touch":
            answer = exists
        case "add":
            data.setdefault(key, value)
            answer = not exists
        case "increment":
            data[key] = data.get(key, 0) + value
            answer = data[key]
    if exists and operation in {"add", "increment"}:  # these keep the expiry of an existing entry
        return answer, Content(data, expiring)
    if ttl is None:
        return answer, Content(data, expiring - {key})
    return answer, Content(data, expiring | {key})


def _wait_for(state: Content, call: Call) -> Answers:
    """Returns the results of a `wait_for`. Its predicate is not recorded, so it may time out or go on in any state."""
    if not call.is_settled:
        return []  # a wait changes nothing, and there is no answer to explain
    if not call.arguments:  # the wait of a List, which returns the whole content
        return [(Error("TimeoutError"), state), (state.data, state)]
    values = [(state.data[key], state) for key in call.arguments if key in state.data]
    return [(Error("TimeoutError"), state), *values]


def _replace(state: Content, key: object, old: object, new: object, *default: object) -> Answers:
    """Returns the results of a compare-and-set. It takes effect only while the entry, or else the default, is `old`."""
    data = state.data.copy()
    current = data.get(key, *default) if default else data[key]
    if current != old:
        return []
    data[key] = new
    return [(None, Content(data, state.expiring))]
