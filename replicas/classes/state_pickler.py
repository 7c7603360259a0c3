# SPDX-License-Identifier: Apache-2.0
"""Pickles the state of a replicated object, including what `pickle` refuses: lambdas, locks and deep nesting.

The classes and functions of the user's *program* are pickled by name, and of a *table* (`tables.py`) only its number
and its resident entries. `images.py` loads these pickles.
"""

import _thread
import contextlib
import copyreg
import io
import operator
import struct
import threading
import weakref
from collections import defaultdict
from collections.abc import Callable
from types import CellType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

from dthreading.wire.classes import pickled
from dthreading.wire.classes.c_bases import is_container
from dthreading.wire.classes.instance_parts import State, begun, decompose, filled, state_of
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.tables import Table

_LOCKS: Final[dict[type, Callable[[], object]]] = {
    _thread.LockType: threading.Lock,
    type(threading.RLock()): threading.RLock,
}
"""The factory of each type of lock. A lock in the state is loaded as a new, unlocked one."""

_DUMPING_HOOKS: Final = ("__getnewargs__", "__getnewargs_ex__", "__getstate__", "__reduce__", "__reduce_ex__")

_FUNCTION_ATTRIBUTES: Final = ("__name__", "__qualname__", "__defaults__", "__kwdefaults__", "__dict__")


class Builders(NamedTuple):
    """The functions that a pickle calls as it is loaded. They are pickled by name, so each loader supplies its own."""

    table: Callable[[str, int], object]
    """Returns a table, given the name of its dict class and its number."""
    function: Callable[[str, str, int, tuple[CellType, ...] | None], object]
    """Makes a function, given its module, its qualified name, its index among those of that name, and its closure."""
    set_state: Callable[[object, Any], None]
    """Sets the state of a table, a function or a cell."""

    def by_name(self) -> dict[str, object]:
        """Returns these functions, and the built-in types that `pickle` cannot import, by their names in pickles."""
        return {
            "$table": self.table,
            "$function": self.function,
            "$set": self.set_state,
            "$cell": CellType,
            "$method": MethodType,
        }


class StatePickler(pickled.Pickler):
    """A reusable pickler for the state of one program's objects.

    The reducing methods return what `__reduce__` does: (constructor, arguments, state, list items, dict items, state
    setter), or the beginning of that tuple.

    Args:
        loaded: the program.
        builders: placeholders for the loader's functions. They are not called.
        constants_by_name: whether to pickle the program's constants as their names, instead of their contents.

    """

    def __init__(self, loaded: LoadedProgram, builders: Builders, *, constants_by_name: bool = True) -> None:
        named = builders.by_name()
        if constants_by_name:
            named |= loaded.constants
        names = {id(value): name for name, value in reversed(named.items())}  # of several names, the first
        super().__init__(loaded.names | names)
        self._loaded = loaded
        self._builders = builders
        has_own_reduce = _defines(loaded, loaded.cls, "__reduce__", "__reduce_ex__")
        self._container = loaded.cls if is_container(loaded.cls) and not has_own_reduce else None
        """The replicated class if it is a container. The `__reduce__` of its base might run `__init__` again, and drop
        attributes or items.
        """
        self._has_state_hooks = _defines(loaded, loaded.cls, "__getstate__", "__setstate__")
        self.tables_seen: set[int] = set()
        """The numbers of the tables that were pickled since the caller last cleared this set."""
        self._postponed: list[_Attributes] | None = None
        """During `dumps_flat`, the instances whose attributes follow in later pickles; else None."""

    def dumps_flat(self, value: object) -> bytes:
        """Pickles state that is too deep for recursion, such as a long chain of nodes: one pickle for each level."""
        postponed: list[_Attributes] = []
        self._postponed = postponed
        try:
            self.dump(value)
            while postponed:
                level = postponed.copy()
                postponed.clear()
                self.dump(level)
            return self.buffer.getvalue()
        finally:
            self._postponed = None
            self.reset()

    def reduce(self, value: Any) -> object:
        """Extends pickling to the program's functions, bound methods, tables and locks."""
        kind = type(value)
        if kind is FunctionType:
            if not _is_program_function(value):
                return NotImplemented
            return self._reduce_function(value)
        if kind is MethodType and _is_program_function(value.__func__):
            # `pickle` would look the method up by its `__name__`, which a decorator may have changed.
            return MethodType, (value.__func__, value.__self__)
        if kind is self._container:
            self.classes_seen[kind] = True  # so `reduce_instance` takes it apart
            if self._has_state_hooks:
                return self._reduce_with_state_hooks(value)
        if kind not in self.classes_seen:  # a class that has reached `reduce_instance` before is not special
            reduced = self._reduce_special(value)
            if reduced is not NotImplemented:
                return reduced
        if self._postponed is None:
            return self.reduce_instance(value)
        return self._reduce_without_state(value, self._postponed)

    def _reduce_with_state_hooks(self, container: Any) -> object:
        """Reduces the replicated container to its items, followed by what its `__getstate__` returns."""
        kind = type(container)
        parts = decompose(container)
        assert parts.state is not None
        _, items = parts.state
        extra: dict[str, object] = {}
        if any(_is_library_container(base, self._loaded) for base in kind.__mro__):
            # The user's hooks need not know of the attributes in which a library keeps its index, say.
            extra = {name: part for name, part in state_of(container).items() if not self._loaded.assigns(name)}
        if isinstance(container, defaultdict):
            extra["default_factory"] = container.default_factory
        arguments: tuple[object, ...] = kind, parts.argument, {}
        state = container.__getstate__()
        if state is None:  # `pickle` then calls no `__setstate__`
            return begun, arguments, (extra, items), None, None, filled
        return begun, arguments, _After(_Attributes(container, (extra, items)), state)

    def _reduce_without_state(self, value: object, postponed: list[_Attributes]) -> object:
        """Reduces a user's instance to an empty one if possible, and appends its state to `postponed`."""
        kind = type(value)
        if id(kind) in self.names and _can_load_empty(kind):
            postponed.append(_Attributes(value, (state_of(value), ())))
            return copyreg.__newobj__, (kind,)  # type: ignore[attr-defined]
        reduced = self.reduce_instance(value)
        if reduced is NotImplemented:
            return reduced
        make, arguments, state, *_ = reduced
        if state is None:
            return reduced
        postponed.append(_Attributes(value, state))
        return make, arguments

    def _reduce_function(self, function: FunctionType) -> object:
        """Reduces a lambda or an inner function to the place of its code, its closure and its attributes."""
        module = function.__globals__["__name__"]
        code = function.__code__
        index = self._loaded.modules.codes[module, code.co_qualname].index(code)
        attributes = {name: getattr(function, name) for name in _FUNCTION_ATTRIBUTES}
        name = code.co_qualname
        if self._loaded.options.renamed:  # the loader joins the two parts again
            module, _, name = self._loaded.options.first_name(f"{module}.{name}").partition(".")
        arguments = module, name, index, function.__closure__
        return self._builders.function, arguments, attributes, None, None, self._builders.set_state

    def _reduce_special(self, value: Any) -> object:
        """Reduces a table, lock, struct or cell, and refuses what cannot be restored. Else returns NotImplemented."""
        kind = type(value)
        if isinstance(value, Table):
            self.tables_seen.add(value.tracker.number)
            state = getattr(value, "default_factory", None), value.tracker.residents()
            arguments = value.base.__name__, value.tracker.number
            return self._builders.table, arguments, state, None, None, self._builders.set_state
        if kind in _LOCKS:  # nobody holds it between two calls
            return _LOCKS[kind], ()
        if kind is struct.Struct:
            return kind, (value.format,)
        if kind is CellType:  # filled after it is made, since it may hold the function that it belongs to
            with contextlib.suppress(ValueError):  # it is empty
                return CellType, (), {"cell_contents": value.cell_contents}, None, None, self._builders.set_state
            return CellType, ()
        is_os_resource = isinstance(value, io.IOBase | threading.Thread) and kind not in {io.BytesIO, io.StringIO}
        if is_os_resource or kind in weakref.ProxyTypes:
            raise TypeError(f"cannot pickle {kind.__name__!r} object")
        return NotImplemented


class HooklessPickler(StatePickler):
    """Raises TypeError instead of running a pickling hook of the user's, so that it is safe in the middle of a call.

    Such a hook may change its instance, as a `__getstate__` that empties a cache does.
    """

    def reduce(self, value: Any) -> object:
        kind = type(value)
        if kind not in self.classes_seen and _defines(self._loaded, kind, *_DUMPING_HOOKS):
            raise TypeError(f"{kind.__name__} has a pickling hook")
        return super().reduce(value)


class _Attributes:
    """An object whose unpickling sets the attributes of an instance."""

    def __init__(self, instance: object, state: State) -> None:
        self._arguments = instance, state

    def __reduce__(self) -> tuple[object, ...]:
        return filled, self._arguments


class _After:
    """An object that is unpickled as `value`, but only after `first` has been unpickled."""

    def __init__(self, first: object, value: object) -> None:
        self._pair = first, value

    def __reduce__(self) -> tuple[object, ...]:
        return operator.getitem, (self._pair, 1)


def _defines(loaded: LoadedProgram, cls: type, *methods: str) -> bool:
    """Whether the user has written one of these methods for `cls` or one of its bases."""
    return any(id(base) in loaded.names and not vars(base).keys().isdisjoint(methods) for base in cls.__mro__)


def _is_library_container(cls: type, loaded: LoadedProgram) -> bool:
    return is_container(cls) and id(cls) not in loaded.names and cls.__module__ not in {"builtins", "collections"}


def _is_program_function(value: object) -> bool:
    """Whether the value is a function that the program itself defines. Only a program's builtins have "$copy"."""
    return type(value) is FunctionType and "$copy" in value.__builtins__  # type: ignore[attr-defined, unused-ignore]


def _can_load_empty(kind: Any) -> bool:
    """Whether an instance can be unpickled before its attributes: it has no pickling hooks and no hash of its own."""
    hooks = ("__new__", "__reduce_ex__", "__reduce__", "__getstate__", "__setstate__")
    has_default_hooks = all(getattr(kind, hook, None) is getattr(object, hook, None) for hook in hooks)
    return has_default_hooks and kind.__hash__ in {None, object.__hash__}
