# SPDX-License-Identifier: Apache-2.0
"""The models of Dict, List, Value, Array and Namespace: Python's own `dict` and `list`.

An operation has the name of their method, without underscores. Namespace and Value are dicts of their attributes. There
are two more operations: `replace(key, old, new)` is the write of a `change` whose function got `old`, and
`wait_for(key)` answers the value.
"""

from __future__ import annotations

from typing import Any, Final

from dthreading.testing.history.models.model import Answers, Model
from dthreading.testing.history.recorded import Call, Error, freeze

__all__ = ["Array", "Dict", "List", "Namespace", "Value"]

_SPECIAL: Final = frozenset({"getitem", "setitem", "delitem", "contains", "len"})


class Content:
    """A dict or list as a hashable state. It is never changed."""

    def __init__(self, data: Any) -> None:
        self.data = data
        self._frozen = freeze(list(data.items()) if isinstance(data, dict) else data)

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
        data = state.data.copy()
        try:
            if part == "wait_for":
                return self._wait_for(state, call)
            if part == "replace":
                return self._replace(data, *call.arguments)
            answer = getattr(data, f"__{part}__" if part in _SPECIAL else part)(*call.arguments)
        except (KeyError, IndexError, ValueError) as error:
            return [(Error(type(error).__name__), state)]
        return [(answer, Content(data))]

    def _wait_for(self, state: Content, call: Call) -> Answers:
        """The predicate is not recorded, so the wait may time out, or go on, in any state."""
        if not call.is_settled:
            return []
        if not call.arguments:
            return [(Error("TimeoutError"), state), (state.data, state)]
        found = [(state.data[key], state) for key in call.arguments if key in state.data]
        return [(Error("TimeoutError"), state), *found]

    def _replace(self, data: Any, key: Any, old: Any, new: Any, *default: Any) -> Answers:
        if (data.get(key, *default) if default else data[key]) != old:
            return []
        data[key] = new
        return [(None, Content(data))]


class Namespace(Dict):
    """`dthreading.Namespace`."""


class Value(Dict):
    """`dthreading.Value`, whose only key is "value"."""


class List(Dict):
    """`dthreading.List`."""

    _type = list


class Array(List):
    """`dthreading.Array`."""
