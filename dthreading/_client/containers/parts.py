# SPDX-License-Identifier: Apache-2.0
"""Walks and copies the *parts* of a value: the dicts, lists and sets that it consists of, also those inside tuples.

Nothing here recurses, since a value may be nested more deeply than Python's calls can be.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from typing import Any, Final, TypeAlias

from dthreading.wire.values import encode_item

SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})

_PLAIN: Final = frozenset({dict, list, set})
_WITH_VALUES: Final = dict, list, tuple

BASE_OF: Final[dict[type, Any]] = {base: base for base in _PLAIN}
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
    if part and (base is set or list(part) != list(content)[: len(part)]):  # otherwise a loop over the dict may go on
        base.clear(part)
    base.update(part, content)


def children(*contents: Any) -> list[Any]:
    """The values in plain parts or tuples that are not scalars. A tuple among them is replaced by its own, once."""
    found: list[Any] = []
    while True:
        values = [one.values() if type(one) is dict else one for one in contents if type(one) is not set]
        level = [one for one in chain.from_iterable(values) if type(one) not in SCALARS]
        if tuple not in map(type, level):
            return found + level
        contents = tuple({id(one): one for one in level if type(one) is tuple}.values())
        found += [one for one in level if type(one) is not tuple]


def holding(numbers: set[int], among: list[Any]) -> Iterator[Any]:
    """The parts that have a value with one of these ids, or a tuple."""
    for part in among:
        for one in dict.values(part) if isinstance(part, dict) else BASE_OF[type(part)].__iter__(part):
            if id(one) in numbers or type(one) is tuple:
                yield part
                break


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
        return {key: one if type(one) in SCALARS else replaced(one, function) for key, one in content.items()}
    return [one if type(one) in SCALARS else replaced(one, function) for one in content]


def survey(value: Any, resolve: Callable[[Any], Any] = _itself, contents: Mapping[int, Any] | None = None) -> Survey:
    """All that is in a value. `resolve` gives what a node stands for; `contents` overrides those of parts, by id."""
    found: Survey = {}
    level, contents = children((value,)), contents or {}
    while level:
        inner = []
        for each in level:
            one = each if type(each) in _PLAIN else resolve(each)
            if (number := id(one)) not in found:
                base = BASE_OF.get(type(one))
                content = contents[number] if number in contents else base and base.copy(one)
                found[number] = one, content
                if content:
                    inner.append(content)
        level = children(*inner)
    return found


def copied(value: Any, found: Survey | None = None, resolve: Callable[[Any], Any] = _itself) -> Any:
    """A copy of a value in which all parts are new and plain, from its survey. Other objects are not copied."""
    found = survey(value) if found is None else found
    made = {number: one if content is None else content.copy() for number, (one, content) in found.items()}

    def copy_of(one: Any) -> Any:
        return made[id(resolve(one))]

    for copy in made.values():
        is_nested_list = type(copy) is list and not SCALARS.issuperset(map(type, copy))
        for place, one in copy.items() if type(copy) is dict else enumerate(copy) if is_nested_list else ():
            if type(one) not in SCALARS:
                copy[place] = made[id(one)] if type(one) in _PLAIN else replaced(one, copy_of)
    return replaced(value, copy_of)


def objects_in(value: Any) -> list[Any]:
    """All in a value but scalars, tuples and plain parts. Unlike `survey` it looks into subclasses too."""
    found: dict[int, Any] = {}
    level = children((value,))
    while level := [found.setdefault(id(one), one) for one in level if id(one) not in found]:
        inner = [one for one in level if isinstance(one, _WITH_VALUES)]
        level = children(*[one if type(one) is dict or not isinstance(one, dict) else one.values() for one in inner])
    return [one for one in found.values() if type(one) not in _PLAIN]


def is_equal(one: Any, other: Any) -> bool:
    """Whether two values are equal, or encoded alike: `==` may compare by identity, and an encoding include caches."""
    with suppress(Exception):
        if encode_item(one) == encode_item(other):
            return True
    with suppress(Exception):
        return bool(one == other)
    return False
