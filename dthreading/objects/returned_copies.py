# SPDX-License-Identifier: Apache-2.0
"""Raises or warns when a program changes a copy of a replicated object's data, which the group does not see.

Reading an attribute or an item gives a copy, so `jobs.log.append(line)` would be lost. There are two defenses:

- The standard containers in the copy are replaced with read-only ones, whose changing methods raise TypeError.
- Any other object in the copy is *watched*. If the program changes it, and then drops it without passing it to a call,
  it gets a warning, as for a value from a shared `Dict`.

Attributes and the items of a replicated dict, list, set or deque get both defenses. A bound method in an attribute and
a SortedDict's view are watched. Other results and arguments are watched only with DTHREADING_EXPLAIN, since a program
may well intend what happens to those.

A change can be reported only when the program no longer refers to the copy, or exits. So each call of a replicated
object runs `check`, whose cost is bounded:

- `watched` has the copies in the latest results. A check looks at the first few copies of each result.
- `older` has the copies of earlier results that are still in use. Checks take these in turn, and the first ones are
  forgotten when they take too much memory.

There is no lock, since a signal handler or `__del__` may make a call during a check. Each step is one atomic
operation on a dict instead, and only the thread that removes a copy reports it. A race can only delay or omit a
warning.

The objects in attributes are watched by `nested_values/lost_changes.py` instead, like those of a `Dict`. That module
keeps only the latest objects, whereas one result here may have all items of a large container. If the two shared one
record, the reads of either kind would evict the other's copies.
"""

import copy as copy_module
import os
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from types import BuiltinMethodType, MethodType, MethodWrapperType
from typing import Any, Final, NamedTuple, NoReturn

from dthreading._client.containers.nested_values import lost_changes
from dthreading._client.containers.nested_values.parts import is_equal
from dthreading._client.process.logger import warn_once
from dthreading._client.transport import runtime
from dthreading.errors import NotPlain
from dthreading.objects.bundling.module_globals import MUTATORS
from dthreading.wire.classes import data
from dthreading.wire.classes.call_formats import ARGUMENT_CHANGED, OBJECT_CHANGED
from dthreading.wire.classes.data import DataCodec, Iterated
from dthreading.wire.classes.instance_parts import ATOMS, is_immutable, state_of
from dthreading.wire.classes.program import RETURNED_SELF
from dthreading.wire.limits import COMMAND_BYTES_MAX
from dthreading.wire.values import decode_item, encode_item

type _Method = Callable[..., object]

_DECODED_ITERATOR: Final = type(iter(()))

_REFUSED_METHODS: Final = (*MUTATORS, "__setitem__", "__delitem__")
"""The methods of a read-only container that raise."""

_COPYING_METHODS: Final = (
    "__add__", "__mul__", "__or__", "__and__", "__sub__", "__xor__", "__ror__", "__repr__", "__reduce_ex__",
)  # fmt: skip
"""The methods of a read-only container that work on a plain copy."""

_IN_PLACE_OPERATORS: Final = ("__iadd__", "__imul__", "__ior__", "__iand__", "__isub__", "__ixor__")
"""These work on a plain copy too, so that `jobs.log += [line]` assigns the result."""


# --- Watching the objects in attributes


def watch(value: object, attribute: str) -> None:
    """Arranges for a warning if the program changes an object in `value` and then drops it.

    This covers the objects that `read_only` cannot protect, up to the last `WATCHED_MAX`. `attribute` is the name that
    the warning shows.
    """
    for copy in deque(_objects_in(value, seen=set()), maxlen=lost_changes.WATCHED_MAX):
        with suppress(Exception):  # a missing warning must not fail the read
            lost_changes.remember(copy, partial(decode_item, encode_item(copy)), attribute, "change it in a method")


def check_watched(arguments: list[object]) -> None:
    """Warns, before a method's call, of the watched copies that were changed and dropped.

    Copies among the `arguments` are no longer watched, since the call takes their changes to the group.
    """
    for copy in _objects_in(arguments, seen=set()):
        lost_changes.forget(copy)
    lost_changes.check()


def _objects_in(value: Any, seen: set[int]) -> Iterator[object]:
    """Yields the mutable objects in a value, other than the standard containers."""
    is_container = value.__class__ is tuple or value.__class__ in _READ_ONLY  # `__class__` covers read-only ones too
    if not is_container:
        if not is_immutable(value) and not data.is_numpy(value):
            yield value
    elif id(value) not in seen:
        seen.add(id(value))
        elements = value.values() if isinstance(value, dict) else value
        for element in elements:
            yield from _objects_in(element, seen)


# --- Read-only copies


def read_only(value: object, classes: Mapping[type, type] | None = None) -> Any:
    """Returns the value, with its containers replaced by equal ones that cannot be changed.

    `classes` is a result of `read_only_classes`, if they are not to be the usual ones.
    """
    return _rebuilt(value, {}, classes or _READ_ONLY)


def _writable(value: object) -> object:
    """The inverse of `read_only`."""
    return _rebuilt(value, {}, _WRITABLE)


def _rebuilt(value: Any, memo: dict[int, object], classes: Mapping[type, type]) -> object:
    """Copies the containers in `value` to instances of `classes`. `memo` has the copies, by the original's id."""
    base = value.__class__  # a read-only container reports the plain class
    if base is tuple:
        return tuple([_rebuilt(element, memo, classes) for element in value])
    if base.__name__ == "ndarray" and data.is_numpy(value):  # by name, since NumPy is optional
        writable = classes is _WRITABLE
        array = value.copy() if writable else value.view()
        array.flags.writeable = writable
        return array
    if base not in classes:
        return value
    if id(value) in memo:
        return memo[id(value)]
    # The copy is recorded while it is empty, since it may contain itself. It is filled through the methods of `base`,
    # since those of a read-only class raise.
    copy = _empty_like(value, classes[base])
    memo[id(value)] = copy
    if issubclass(base, dict):
        for key, element in value.items():
            base.__setitem__(copy, key, _rebuilt(element, memo, classes))
        return copy
    elements = [_rebuilt(element, memo, classes) for element in value]
    if base is deque:
        deque.extend(copy, elements)
    else:
        base.__init__(copy, elements)
    return copy


def _empty_like(container: Any, cls: type) -> Any:
    """Returns an empty instance of `cls` with the container's `default_factory` or `maxlen`, if it has one."""
    base = container.__class__
    empty = base.__new__(cls)
    if base is defaultdict:
        empty.default_factory = container.default_factory
    elif base is deque:
        deque.__init__(empty, (), container.maxlen)
    return empty


def _refuse(self: object, *_: object, **__: object) -> NoReturn:
    raise TypeError(
        f"this {type(self).__name__} is a copy of what the group keeps, so the change would be lost: make it in a"
        " method of the replicated class, or change a copy() and assign that back"
    )


def _on_writable_copy(name: str) -> _Method:
    """Returns a method that calls the method of that name on a plain copy of `self`."""
    return lambda self, *arguments: getattr(_writable(self), name)(*arguments)


def read_only_classes(wrap_in_place: Callable[[_Method], _Method] = lambda method: method) -> dict[type, type]:
    """Makes the read-only subclass of each container. Operators such as `+=` pass through `wrap_in_place`."""
    return {base: _read_only_class(base, wrap_in_place) for base in _WRITABLE}


def _read_only_class(base: type, wrap_in_place: Callable[[_Method], _Method]) -> type:
    """Makes a subclass of `base` whose mutating methods raise. Operators, copies and pickles give plain containers.

    Its `__class__` is `base`, so that it passes for the plain container.
    """
    members: dict[str, object] = {name: _refuse for name in _REFUSED_METHODS if hasattr(base, name)}
    members |= {name: _on_writable_copy(name) for name in _COPYING_METHODS if hasattr(base, name)}
    members |= {name: wrap_in_place(_on_writable_copy(name)) for name in _IN_PLACE_OPERATORS if hasattr(base, name)}
    if base is defaultdict:  # the default is not stored, so it is read-only too
        members["__missing__"] = lambda self, key: read_only(defaultdict(self.default_factory)[key])
    members |= {"copy": _writable, "__copy__": _writable, "__class__": property(lambda _: base), "__slots__": ()}
    return type(base.__name__, (base,), members)


_WRITABLE: Final[dict[type, type]] = {
    base: base for base in (list, set, deque, dict, defaultdict, Counter, OrderedDict)
}

_READ_ONLY: Final = read_only_classes()


# --- Watching the copies in results

RESULTS_MAX: Final = 100
"""The most results that each call of a replicated object looks at. Copies of earlier ones are checked in turn."""

OLDER_BYTES_MAX: Final = 4 * 1024 * 1024
"""The total size of those earlier copies. It needs a limit, since a copy in a cycle counts as dropped only at exit."""

_HELD_MAX: Final = 4
"""A check leaves a result after this many copies that are still in use, so that its size does not slow each call."""

COLLECTIONS: Final = frozenset({tuple, list, set, deque, dict, defaultdict, Counter, OrderedDict})
"""The classes that `parts_in` looks into."""


class WatchedCopy(NamedTuple):
    """An object in a result, with the functions that detect and report a change of it."""

    value: object
    has_changed: Callable[[Any], bool]
    """Tells whether the value, which it takes as its argument, has changed. It must not refer to the value itself."""
    report: Callable[[Any], None]
    """Warns that the value, which it takes as its argument, was changed and dropped."""
    size: int = 0
    """About how many bytes it takes to watch the value; 0 if it is forgotten after `RESULTS_MAX` later results."""
    checks_while_held: bool = False
    """Whether the next check covers the copy even if it is still referred to, as by a cycle through its own object."""


type _Result = OrderedDict[int, WatchedCopy]
"""The copies in one result, by the id of their value. The first is checked first.

A copy stays in it during a check, so that another thread that stores the value meanwhile can remove it.
"""

watched: Final[dict[int, _Result]] = {}
"""The results by their id, oldest first.

Only this module changes it and `older`. Calls test whether both are empty, to save the call of `check`.
"""

older: Final[_Result] = OrderedDict()
"""The copies from earlier results that are still referred to, by the id of their value. The first is checked next."""

_bytes_since_trim = 0
"""How much has been added to `older`. Trimming it takes a pass over all its copies, so that is done only rarely."""


class Baseline:
    """The pickle of an object, for a later comparison. The constructor raises NotPlain if it cannot be pickled."""

    def __init__(self, value: object, codec: DataCodec) -> None:
        self._codec = codec
        self.pickle = codec.dumps_pickled(value)

    def differs(self, value: object) -> bool:
        """Whether the same object has changed since. Filling a cache is no change, if `==` can tell."""
        try:
            return self._compare(value)
        except Exception:  # noqa: BLE001 - a user's code may raise anything, which must not fail an unrelated call
            return False

    def _compare(self, value: object) -> bool:
        if self._codec.dumps_pickled(value) == self.pickle:
            return False
        original = self._codec.loads(self.pickle)
        if not is_equal(original, value):
            return True
        now = state_of(value)  # `==` may compare only a key
        public = {name: part for name, part in state_of(original).items() if not name.startswith("_")}
        return any(name not in now or not is_equal(part, now[name]) for name, part in public.items())


def parts_in(values: Iterable[object]) -> Iterator[Any]:
    """Yields each of the values and all that their `COLLECTIONS` hold, apart from atoms. A collection comes first."""
    seen: set[int] = set()
    pending: list[Any] = [value for value in values if type(value) not in ATOMS]
    for part in pending:  # breadth first: the loop appends to this list
        if id(part) in seen:
            continue
        seen.add(id(part))
        yield part
        if part.__class__ in COLLECTIONS:  # `__class__` covers read-only ones too
            elements = part.values() if isinstance(part, dict) else part
            pending += [element for element in elements if type(element) not in ATOMS]


def remember(found: list[WatchedCopy]) -> None:
    """Watches the copies in one result, in the order of `parts_in`."""
    if not found:
        return
    result = OrderedDict((id(copy.value), copy) for copy in found)
    watched[id(result)] = result
    with suppress(KeyError, RuntimeError, StopIteration):  # another thread was faster, and a later call catches up
        while len(watched) > RESULTS_MAX:
            _move_to_older(watched[next(iter(watched))])


def _move_to_older(result: _Result) -> None:
    """Moves the copies that are still in use to `older`, and trims that whenever it has grown by half of its limit."""
    global _bytes_since_trim  # noqa: PLW0603
    _check_result(result, exiting=False)
    for value_id, copy in [*result.items()]:
        _bytes_since_trim += copy.size
        if not copy.size:
            result.pop(value_id, None)
    older.update(result)  # first, so that other threads find each copy in one of the two
    result.clear()
    del watched[id(result)]
    if _bytes_since_trim > OLDER_BYTES_MAX // 2:
        _bytes_since_trim = 0
        _trim_older()


def _trim_older() -> None:
    """Forgets the first copies in `older`, until it is at half of its limit.

    One changed copy is kept nevertheless, so that a program which loses changes gets at least one warning. It is too
    early to report that copy, since the program may still store it.
    """
    held = [*older.items()]
    size = sum(copy.size for _, copy in held)
    has_kept_one = False
    for value_id, copy in held:
        if size <= OLDER_BYTES_MAX // 2:
            return
        size -= copy.size
        if _check_copy(older, value_id, exiting=False):
            continue
        if not has_kept_one and _has_changed(copy):
            has_kept_one = True
        else:
            older.pop(value_id, None)


def check(arguments: Iterable[object] = (), *, exiting: bool = False) -> None:
    """Reports the copies that were changed and dropped. When the process is exiting, all count as dropped.

    Copies among a call's `arguments` are no longer watched, since the call takes their changes to the group.
    """
    passed = set(map(id, parts_in(arguments)))
    for result_id, result in watched.copy().items():
        for value_id in result.keys() & passed:
            result.pop(value_id, None)
        _check_result(result, exiting=exiting)
        if not result:
            watched.pop(result_id, None)
    if older:
        for value_id in passed:
            older.pop(value_id, None)
        for value_id in _check_result(older, exiting=exiting):
            with suppress(KeyError):  # another thread has removed it
                older.move_to_end(value_id)


def _check_result(result: _Result, *, exiting: bool) -> list[int]:
    """Checks the first `_HELD_MAX` copies until all of those are in use, and returns their ids."""
    while True:
        try:
            first = [*islice(result, _HELD_MAX)]
        except RuntimeError:  # another thread has changed it, and a later call checks it
            return []
        for value_id in first:
            if _check_copy(result, value_id, exiting=exiting):
                break
        else:
            return first


def _check_copy(result: _Result, value_id: int, *, exiting: bool) -> bool:
    """Removes the copy if it need not be watched any longer, and reports a lost change. Returns whether it is gone."""
    copy = result.get(value_id)
    if copy is None:
        return True
    if exiting or lost_changes.is_dropped(copy):
        is_lost = _has_changed(copy)
    elif not copy.checks_while_held:
        return False
    elif _has_changed(copy):
        is_lost = True
    else:  # from now on, it is checked only once it is dropped
        result[value_id] = copy._replace(checks_while_held=False)
        return False
    if result.pop(value_id, None) is not None and is_lost:  # only one thread gets it, and none if it was stored
        copy.report(copy.value)
    return True


def _has_changed(copy: WatchedCopy) -> bool:
    return copy.has_changed(copy.value)


runtime.exit_hooks.append(lambda: check(exiting=True))
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=watched.clear)
    os.register_at_fork(after_in_child=older.clear)


# --- The items of a replicated dict, list, set or deque

BASELINE_BYTES_MAX: Final = 4 * COMMAND_BYTES_MAX
"""The total size of the baselines of one result.

Only items that refer to each other reach this limit, since the pickle of each item then contains all of them.
"""


def protected(item: object, owner: str, codec: DataCodec) -> Any:
    """Returns the item as the caller gets it: read-only, or watched. `owner` is the name that a warning shows."""
    (result,) = _all_protected([item], owner, codec)
    return result


def with_protected_items(result: Any, owner: str, codec: DataCodec) -> Any:
    """Protects the items of a new collection or iterator, which itself is the caller's to change."""
    if type(result) is _DECODED_ITERATOR or isinstance(result, Iterated):
        return iter(_all_protected(result, owner, codec))
    # A subclass may override these methods, so those of the built-in classes are used.
    if isinstance(result, dict):
        values = _all_protected(dict.values(result), owner, codec)
        dict.update(result, zip([*dict.keys(result)], values, strict=True))
    elif isinstance(result, list):
        list.__setitem__(result, slice(None), _all_protected(list.__iter__(result), owner, codec))
    elif isinstance(result, deque):
        values = _all_protected(deque.__iter__(result), owner, codec)
        deque.clear(result)
        deque.extend(result, values)
    elif isinstance(result, set):
        _all_protected(set.__iter__(result), owner, codec)  # its members are hashable, so they are only watched
    return result


def _all_protected(values: Iterable[object], owner: str, codec: DataCodec) -> tuple[object, ...]:
    """Makes the containers among the values read-only, and watches all other objects in them."""
    items = tuple(values)
    if not ATOMS.issuperset(map(type, items)):
        items = read_only(items, _READ_ONLY_ITEMS)
        remember([*_copies_in(items, owner, codec)])
    return items


def _copies_in(items: Iterable[object], owner: str, codec: DataCodec) -> Iterator[WatchedCopy]:
    """Yields a `WatchedCopy` for each object in these items that the program could change without an error."""
    report = partial(_warn, owner)
    size = 0
    for part in parts_in(items):
        if part.__class__ is list:  # the functions of `heapq` bypass its methods
            yield WatchedCopy(part, partial(_has_other_elements, [*map(id, part)]), report, sys.getsizeof(part))
        elif size < BASELINE_BYTES_MAX and _needs_baseline(part):
            try:
                baseline = Baseline(part, codec)
            except NotPlain:  # a missing warning must not fail the read
                continue
            size += len(baseline.pickle)
            yield WatchedCopy(part, baseline.differs, report, sys.getsizeof(baseline.pickle))


def _needs_baseline(part: object) -> bool:
    cls: type = part.__class__
    return not (cls in COLLECTIONS or is_immutable(part) or data.is_numpy(part))


def _has_other_elements(ids: list[int], elements: list[object]) -> bool:
    return [*map(id, elements)] != ids


def _warn(owner: str, value: object) -> None:
    lost_changes.warn(
        f"the {value.__class__.__qualname__} that was read from {owner} was changed and never stored. It is a copy:"
        " assign it back, or change it in a method"
    )


def _watching_result(operator: Callable[..., object]) -> Callable[..., object]:
    """Wraps an operator such as `+=`, whose result is a new container that has to be assigned back."""

    def method(self: object, other: object) -> object:
        result = operator(self, other)
        if result is not NotImplemented and other:
            remember([WatchedCopy(result, lambda _: True, partial(_warn, "a replicated container"))])
        return result

    return method


_READ_ONLY_ITEMS: Final = read_only_classes(wrap_in_place=_watching_result)


# --- Bound methods, views, and other results

BOUND: Final = frozenset({partial, MethodType, BuiltinMethodType, MethodWrapperType})
"""The classes of callables that carry an object with them."""


def watch_bound(subject: str, bound: object, codec: DataCodec) -> None:
    """Arranges for a warning if a call of `bound`, the value of the attribute `subject`, changes its own copy."""
    message = (
        f"{subject} is an attribute and no method, so its call has run in this process, and has changed only a copy."
        " Call it in a method of the class, and call that method instead"
    )
    _watch([bound], message, codec, checks_while_held=True)


def watch_result(subject: str, result: object, codec: DataCodec) -> None:
    """Arranges for a warning if the program changes and drops what the method or property `subject` has returned."""
    message = (
        f"{subject} has returned a copy, which the program has changed and dropped. If that was meant to change the"
        " object, do it in a method of the class"
    )
    if type(result) is _DECODED_ITERATOR:
        _watch([*copy_module.copy(result)], message, codec)
    elif isinstance(result, tuple):
        _watch([*result[:]], message, codec)
    elif not isinstance(result, Iterator):  # to advance one is to change it
        _watch([result], message, codec)


def watch_view(subject: str, elements: list[object]) -> None:
    """Arranges for a warning if the program deletes from the list that it has got in place of a view."""
    message = (
        f"{subject} has returned a list that is a copy, so deleting from it has not changed the object. If it was meant"
        " to, delete the entries by their keys, or in a method of the class"
    )
    length = len(elements)
    size = sys.getsizeof(elements)
    remember(
        [
            WatchedCopy(
                elements, lambda now: len(now) < length, lambda _: warn_once(message), size, checks_while_held=True
            )
        ]
    )


def _watch(values: list[object], message: str, codec: DataCodec, *, checks_while_held: bool = False) -> None:
    """Watches the mutable ones among the values, and logs `message` once if one is changed and dropped."""

    def copy_of(value: object) -> WatchedCopy:
        baseline = Baseline(value, codec)
        size = 0 if checks_while_held else len(baseline.pickle)  # a bound method has had its check by the next call
        return WatchedCopy(value, baseline.differs, lambda _: warn_once(message), size, checks_while_held)

    with suppress(NotPlain, RecursionError):  # a missing warning must not fail the call
        remember([copy_of(value) for value in values if not is_immutable(value)])


def strip_change_marks(subject: str, answer: bytes) -> object:
    """Removes the marks of `call_formats` from the answer of the method `subject`, and warns of a changed argument."""
    answer = answer.removeprefix(OBJECT_CHANGED)
    if not answer.startswith(ARGUMENT_CHANGED):
        return answer
    warn_once(
        f"{subject} has changed a copy of its argument, so the caller's object is unchanged. If the caller needs that"
        " change, let a method return the changed argument"
    )
    return answer.removeprefix(ARGUMENT_CHANGED) or RETURNED_SELF
