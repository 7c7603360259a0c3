# SPDX-License-Identifier: Apache-2.0
"""Walks and copies the *parts* of a value: the dicts, lists and sets that it consists of, also those inside tuples.

Nothing here recurses, since a value may be nested more deeply than Python's calls can be.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

from dthreading.wire.values import encode_item

SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})

BASE_OF: Final[dict[type, Any]] = {dict: dict, list: list, set: set}
"""The built-in class of each class of parts. `nodes` adds its own."""

Survey: TypeAlias = dict[int, tuple[Any, Any]]
"""By id, each part of a value with a shallow copy of it, and each other object with None."""


def _itself(value: Any) -> Any:
    return value


def shallow(part: Any) -> Any:
    """A plain, shallow copy."""
    return BASE_OF[type(part)].copy(part)


def fill(part: Any, content: Any) -> None:
    """Gives a part that content, without calling its own methods."""
    base = BASE_OF[type(part)]
    if content is part:
        return
    if base is list:
        list.__setitem__(part, slice(None), content)
        return
    if base is set or list(part) != list(content)[: len(part)]:  # otherwise a loop over the dict may go on
        base.clear(part)
    base.update(part, content)


def children(content: Any) -> list[Any]:
    """The values in a plain part or a tuple that are not scalars."""
    values = content.values() if isinstance(content, dict) else () if isinstance(content, set) else content
    return [] if SCALARS.issuperset(map(type, values)) else [one for one in values if type(one) not in SCALARS]


def has_content(part: Any, content: Any) -> bool:
    """Whether a part still holds the very objects of its shallow copy."""
    now = shallow(part)
    if type(now) is set:
        return bool(now == content)
    is_same = len(now) == len(content) and all(map(operator.is_, now, content))
    return is_same and (type(now) is list or all(map(operator.is_, now.values(), content.values())))


def replaced(value: Any, function: Callable[[Any], Any]) -> Any:
    """`function(value)`. A scalar stays, and in a tuple the elements are replaced."""
    if type(value) is not tuple:
        return value if type(value) in SCALARS else function(value)
    stack: list[tuple[Iterator[Any], list[Any]]] = [(iter(value), [])]
    while True:
        rest, done = stack[-1]
        for one in rest:
            if type(one) is tuple:
                stack.append((iter(one), []))
                break
            done.append(one if type(one) in SCALARS else function(one))
        else:
            stack.pop()
            if not stack:
                return tuple(done)
            stack[-1][1].append(tuple(done))


def mapped(content: Any, function: Callable[[Any], Any]) -> Any:
    """The content of a plain part with each value `replaced`."""
    if type(content) is set or SCALARS.issuperset(map(type, content.values() if type(content) is dict else content)):
        return content
    if type(content) is dict:
        return {key: replaced(value, function) for key, value in content.items()}
    return [replaced(value, function) for value in content]


def survey(value: Any, resolve: Callable[[Any], Any] = _itself, contents: Mapping[int, Any] | None = None) -> Survey:
    """All that is in a value. `resolve` gives what an object stands for; `contents` overrides those of parts, by id."""
    found: Survey = {}
    pending = [] if type(value) in SCALARS else [value]
    for each in pending:
        if type(each) is tuple:
            pending += children(each)
        elif id(one := resolve(each)) not in found:
            content = shallow(one) if type(one) in BASE_OF else None
            found[id(one)] = one, (content := contents.get(id(one), content) if contents else content)
            pending += children(content or ())
    return found


def copied(value: Any, found: Survey | None = None, resolve: Callable[[Any], Any] = _itself) -> Any:
    """A copy of a value in which all parts are new and plain, from its survey. Other objects are not copied."""
    found = survey(value) if found is None else found
    made = {number: one if content is None else content for number, (one, content) in found.items()}
    inner = {number: content for number, (_, content) in found.items() if content and children(content)}
    made |= {number: type(content)() for number, content in inner.items()}

    def copy_of(one: Any) -> Any:
        return made[id(resolve(one))]

    for number, content in inner.items():
        fill(made[number], mapped(content, copy_of))
    return replaced(value, copy_of)


def objects_in(value: Any) -> Iterable[Any]:
    """All that is not a scalar in a value. Unlike `survey` it looks into subclasses too, and copies nothing."""
    found = {id(value): value}
    pending = [value]
    for one in pending:
        if isinstance(one, dict | list | tuple):
            inner = {id(child): child for child in children(one) if id(child) not in found}
            found |= inner
            pending += inner.values()
    return pending


def is_equal(one: Any, other: Any) -> bool:
    """Whether two values are equal, or encoded alike: `==` may compare by identity, and an encoding include caches."""
    with suppress(Exception):
        if encode_item(one) == encode_item(other):
            return True
    with suppress(Exception):
        return bool(one == other)
    return False
