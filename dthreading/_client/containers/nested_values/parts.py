# SPDX-License-Identifier: Apache-2.0
"""Walks and copies the *parts* of a value: the dicts, lists and sets that it consists of, also those inside tuples.

Nothing here recurses, since a value may be nested more deeply than Python's calls can be.

The *content* of a part is a plain, shallow copy of it. A *node* is a subclass of dict, list or set that writes its
changes to a container (see `nodes.py`). This module calls the built-in classes' methods, so it causes no writes.

The program's other threads read parts without a lock, while this module may be copying or filling them. So a part is
walked through its shallow copy, which one call of `copy` makes: a loop over the part itself could fail with "changed
size during iteration". For the same reason, `fill` changes a part without running Python code between the steps.
"""

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from dthreading.wire.values import encode_item

SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})

PLAIN: Final = frozenset({dict, list, set})

_PLAIN_OR_TUPLE: Final = PLAIN | {tuple}

BASE_OF: Final[dict[type, Any]] = {base: base for base in PLAIN}
"""The built-in class of each class of parts. `register_node_classes` adds the nodes."""

type Part = Any
"""A dict, list or set, or a node. Which one is decided by `type()` at run time, which a type checker cannot follow."""

type Contents = Mapping[int, Part]
"""Shallow copies of parts, by the id of the part."""

type Replacer = Callable[[Any], object]
"""A function that returns the object to put in the place of another in a value."""


class Surveyed(NamedTuple):
    """One object in a value."""

    value: Any
    content: Part
    """A shallow copy of the object; None if it is not a part."""


type Survey = dict[int, Surveyed]
"""All objects in a value besides scalars and tuples, by their ids."""


def register_node_classes(node_of: Mapping[type, type]) -> None:
    """Makes nodes count as parts. `nodes.py` calls this, since that module imports this one."""
    BASE_OF.update({node: base for base, node in node_of.items()})


def identity(value: object) -> object:
    """Returns its argument. This is the `Replacer` that changes nothing."""
    return value


def shallow_copy(part: Part) -> Part:
    """Returns a plain, shallow copy of a part or a node."""
    return BASE_OF[type(part)].copy(part)


def fill(part: Part, content: Part) -> None:
    """Gives a part that content, without calling its own methods.

    The part is changed in place, because the program refers to it. `clear()` followed by `update()` would be simpler,
    but a thread that ran between the two would find the part empty, and miss an entry that was never removed.
    """
    if content is part:
        return
    base = BASE_OF[type(part)]
    if base is list:
        list.__setitem__(part, slice(None), content)
    elif base is set:
        # A single update, so that another thread never sees the set half filled.
        set.symmetric_difference_update(part, set.symmetric_difference(part, content))
    elif not part or list(part) == list(content)[: len(part)]:  # a dict whose keys all stay, in their order
        dict.update(part, content)
    else:
        _refill_dict(part, content)


def _refill_dict(part: dict[object, object], content: dict[object, object]) -> None:
    """Fills a dict that loses keys or changes their order. Another thread may be reading it.

    No single method of a dict does that. So the calls are prepared first, and then made by `map`. CPython switches
    threads and runs signal handlers only in Python code, and `map`, `operator.call` and `partial` are written in C. A
    `for` loop, a comprehension or a lambda in their place would let another thread see the dict half filled, or let
    Ctrl-C leave it so.

    A key with a `__hash__` or `__eq__` in Python, or a build without the GIL, still lets other threads run in between.
    That is why the dict is cleared only if the order of its keys requires it.
    """
    former = dict.copy(part)  # also keeps the values alive, so that no finalizer runs between the calls
    remaining = [key for key in former if key in content]
    if remaining == list(content)[: len(remaining)]:  # the remaining keys come first, in their former order
        calls = [partial(dict.__delitem__, part, key) for key in former if key not in content]
    else:
        calls = [partial(dict.clear, part)]
    list(map(operator.call, [*calls, partial(dict.update, part, content)]))


def _values_in(content: Part) -> Iterable[object]:
    """Returns the values of a plain dict, list or tuple. A set gives none, since its elements cannot be parts."""
    if type(content) is dict:
        return content.values()
    if type(content) is set:
        return ()
    values: Iterable[object] = content
    return values


def children(*contents: Part) -> list[Any]:
    """Returns the values that are directly in these plain parts or tuples, except scalars.

    Tuples among the values are flattened. A tuple that occurs several times at one depth counts only once.
    """
    result: list[object] = []
    while True:
        level = [child for child in chain.from_iterable(map(_values_in, contents)) if type(child) not in SCALARS]
        if tuple not in map(type, level):
            return result + level
        tuples = {id(child): child for child in level if type(child) is tuple}
        contents = tuple(tuples.values())
        result += [child for child in level if type(child) is not tuple]


def containing(ids: set[int], among: list[Part]) -> Iterator[Part]:
    """Yields the parts that may directly contain an object with one of these ids. Any part with a tuple may."""
    for part in among:
        if any(id(child) in ids or type(child) is tuple for child in _values_in(shallow_copy(part))):
            yield part


def has_content(part: Part, content: Part) -> bool:
    """Returns whether a part still holds the very objects of its shallow copy."""
    current = shallow_copy(part)
    if type(current) is set:
        return bool(current == content)
    # This compares the elements of lists, or the keys of dicts.
    if len(current) != len(content) or not all(map(operator.is_, current, content, strict=False)):
        return False
    if type(current) is list:
        return True
    return all(map(operator.is_, current.values(), content.values(), strict=False))


def map_value(value: object, function: Replacer) -> object:
    """Returns `function(value)`, except that a scalar is kept, and a tuple is rebuilt from its replaced elements."""
    if type(value) in SCALARS:
        return value
    if type(value) is not tuple:
        return function(value)
    # For each tuple that is being rebuilt, the outermost first: its remaining elements, and its replaced ones.
    stack: list[tuple[Iterator[object], list[object]]] = [(iter(value), [])]
    while True:
        rest, done = stack[-1]
        for child in rest:
            if type(child) is tuple:
                stack.append((iter(child), []))
                break
            done.append(map_value(child, function))  # not a tuple, so this goes no deeper
        else:  # the innermost tuple is complete
            stack.pop()
            if not stack:
                return tuple(done)
            _, outer = stack[-1]
            outer.append(tuple(done))


def map_content(content: Part, function: Replacer) -> Part:
    """Applies `map_value` to each value of a plain part. Returns a new part, or the same if it has only scalars."""
    kind = type(content)
    if kind is dict:
        if SCALARS.issuperset(map(type, content.values())):
            return content
        return {key: child if type(child) in SCALARS else map_value(child, function) for key, child in content.items()}
    if kind is set or SCALARS.issuperset(map(type, content)):
        return content
    return [map_value(child, function) for child in content]


def survey(value: object, resolve: Replacer = identity, contents: Contents | None = None) -> Survey:
    """Finds all objects in a value besides scalars and tuples, and takes a shallow copy of each part.

    Each object first passes through `resolve`, which may replace a node by the part that it stands for. A part whose id
    is in `contents` is treated as if it had that content.
    """
    surveyed: Survey = {}
    level = children((value,))
    while level:
        inner = []
        for child in map(resolve, level):
            child_id = id(child)
            if child_id in surveyed:
                continue
            content = None
            if contents and child_id in contents:
                content = contents[child_id]
            elif base := BASE_OF.get(type(child)):
                content = base.copy(child)
            # `tuple.__new__` avoids the cost of a constructor in Python.
            surveyed[child_id] = tuple.__new__(Surveyed, (child, content))
            if content:
                inner.append(content)
        level = children(*inner)
    return surveyed


def contents_of(surveyed: Survey) -> dict[int, Part]:
    """Returns the contents of the parts in a survey, by the ids of the parts."""
    return {part_id: content for part_id, (_, content) in surveyed.items() if content is not None}


def deep_copy(value: object, surveyed: Survey | None = None, resolve: Replacer = identity) -> object:
    """Returns a copy of a value in which all parts are new and plain. Other objects are not copied."""
    if surveyed is None:
        surveyed = survey(value)
    copies = {part_id: content.copy() for part_id, content in contents_of(surveyed).items()}

    def copy_of(child: object) -> object:
        return copies.get(id(resolve(child)), child)

    for copy in copies.values():  # so far they contain the original parts
        for place, child in _places_in(copy):
            if type(child) in PLAIN:  # a shortcut for the common case
                copy[place] = copies[id(child)]
            elif type(child) not in SCALARS:
                copy[place] = map_value(child, copy_of)
    return map_value(value, copy_of)


def _places_in(content: Part) -> Iterable[tuple[object, object]]:
    """Returns each key or index of a plain part, with its value. Sets and lists of scalars give nothing."""
    if type(content) is dict:
        return content.items()
    if type(content) is list and not SCALARS.issuperset(map(type, content)):
        return enumerate(content)
    return ()


def objects_in(value: object) -> list[object]:
    """Returns the objects in a value other than scalars, plain tuples and plain parts.

    Unlike `survey`, it also looks into instances of any subclass of dict, list or tuple.
    """
    by_id: dict[int, object] = {}
    level = [value]
    while level:
        new = {id(child): child for child in level if type(child) not in SCALARS}
        for known in new.keys() & by_id.keys():
            del new[known]
        by_id |= new
        level = []
        for child in new.values():
            if type(child) is list:  # a shortcut, since `isinstance` is slow when it fails
                level += child
            elif isinstance(child, dict):
                level += child.values()
            elif isinstance(child, (list, tuple)):
                level += child
    return [child for child in by_id.values() if type(child) not in _PLAIN_OR_TUPLE]


def is_equal(first: object, second: object) -> bool:
    """Returns whether two values have the same encoding, or compare equal.

    Neither test is enough alone: `==` may compare by identity, and an encoding may include an object's caches. Both run
    users' code, so any exception counts as a difference.
    """
    with suppress(Exception):
        if encode_item(first) == encode_item(second):
            return True
    with suppress(Exception):
        return bool(first == second)
    return False
