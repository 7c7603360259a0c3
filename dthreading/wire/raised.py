# SPDX-License-Identifier: Apache-2.0
"""Pickles an exception so that it is unpickled with the same state, cause and context.

Pickle calls the class with `args`, which fails if `__init__` takes something else, and it drops the cause. So an
exception is copied like any other object: made without `__init__`, and then given its state. The pickle names only the
standard library, unless the class has its own `__setstate__` or `__setattr__`.

Stored data names this module, so it cannot be renamed.
"""

import copyreg
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final

_PROTOCOL: Final = 5
"""The pickle protocol of items."""

_PICKLE_HOOKS: Final = ("__reduce__", "__reduce_ex__", "__setstate__")
"""The methods by which a class controls its own pickling."""

_COMMON_FIELDS: Final = frozenset(
    {"args", "__dict__", "__weakref__", "__traceback__", "__cause__", "__context__", "__suppress_context__"}
)
"""The fields of all exceptions, which are copied separately or not at all."""

_SKIPPED_FIELDS: Final = frozenset({"message", "exceptions", "obj"})
"""The fields that are not copied, unless they are a class's own slots and hold a scalar.

An ExceptionGroup's `message` and `exceptions` are read-only. An AttributeError's `obj` may be unpicklable, and CPython
leaves it out of pickles too. A class's own slot with one of these names may be unpicklable as well.
"""

_SCALARS: Final = frozenset({str, bytes, int, float, bool, type(None)})


def runs_code_on_load(cls: type[BaseException]) -> bool:
    """Whether code of the class runs when its pickle is loaded: only a trial can tell whether that works."""
    return _overrides(cls, *_PICKLE_HOOKS, "__setattr__")


def reduced(error: BaseException, *, with_context: bool) -> str | tuple[object, ...]:
    """Returns a reduction of `error`, in the format of `__reduce_ex__`, that includes its cause.

    With `with_context`, the reduction also includes the context if a traceback would show it.
    """
    links = _links(error, with_context=with_context)
    if _overrides(type(error), *_PICKLE_HOOKS):
        return _reduce_by_own_hooks(error, links)
    return _reduce_without_init(error, links)


def give(error: BaseException, state: tuple[Any, dict[str, object]]) -> None:
    """Sets the state of an exception that is being unpickled. Stored pickles name this function.

    `state` is the argument for the class's own `__setstate__`, if any, and the attributes to set directly.
    """
    own_state, attributes = state
    if own_state is not None:
        error.__setstate__(own_state)
    for name, value in attributes.items():
        BaseException.__setattr__(error, name, value)


def _links(error: BaseException, *, with_context: bool) -> dict[str, object]:
    """Returns the attributes that chain `error` to other exceptions, in the order in which they must be set."""
    links: dict[str, object] = {}
    if error.__cause__ is not None:
        links["__cause__"] = error.__cause__
    if with_context and error.__context__ is not None and not error.__suppress_context__:
        links["__context__"] = error.__context__
    # Setting `__cause__` also sets `__suppress_context__`, so the true value is restored after it.
    if error.__suppress_context__ or "__cause__" in links:
        links["__suppress_context__"] = error.__suppress_context__
    return links


def _with_state_setter(
    make: object, arguments: object, *, own_state: object, attributes: dict[str, object]
) -> tuple[object, ...]:
    """Returns a reduction that makes the unpickler pass the state to `give`."""
    list_items = dict_items = None
    return make, arguments, (own_state, attributes), list_items, dict_items, give


def _reduce_without_init(error: BaseException, links: dict[str, object]) -> tuple[object, ...]:
    """Returns a reduction that makes an empty exception, and then sets all its attributes and `links`."""
    cls = type(error)
    state = {"args": error.args, **_fields(error), **vars(error), **links}
    # A class's own `__new__` is bypassed like its `__init__`. Without one, pickle's usual way to call `__new__` works.
    make = _builtin_base(cls).__new__
    if cls.__new__ is make:
        make = copyreg.__newobj__  # type: ignore[attr-defined]
    arguments = error.args
    if isinstance(error, BaseExceptionGroup):
        # A subclass may have other `args` than the two that the built-in `__new__` requires.
        arguments = (error.message, error.exceptions)
    if _overrides(cls, "__setattr__"):  # it may refuse the state, as that of a frozen dataclass does
        return _with_state_setter(make, (cls, *arguments), own_state=None, attributes=state)
    return make, (cls, *arguments), state


def _reduce_by_own_hooks(error: BaseException, links: dict[str, object]) -> str | tuple[object, ...]:
    """Returns the class's own reduction, with `links` added, and the notes unless the class has a `__setstate__`."""
    reduction = error.__reduce_ex__(_PROTOCOL)
    has_own_state = _overrides(type(error), "__setstate__")
    if "__notes__" in vars(error) and not has_own_state:
        links = {**links, "__notes__": error.__notes__}
    if isinstance(reduction, str) or not links:
        return reduction
    if len(reduction) == 2:  # the state is optional
        reduction = (*reduction, None)
    make, arguments, state, *rest = reduction
    if any(rest):
        raise TypeError("its __reduce__ returns more than a state, which leaves no place for its cause")
    if has_own_state:
        return _with_state_setter(make, arguments, own_state=state, attributes=links)
    if _overrides(type(error), "__setattr__"):  # it may refuse the links, as that of a frozen dataclass does
        return _with_state_setter(make, arguments, own_state={**(state or {})}, attributes=links)
    return make, arguments, {**(state or {}), **links}


def _overrides(cls: type, *names: str) -> bool:
    """Whether `cls` overrides any of these methods of its built-in base class."""
    base = _builtin_base(cls)
    return any(getattr(cls, name) is not getattr(base, name) for name in names)


def _builtin_base(cls: type) -> Any:
    """Returns the built-in exception that determines the class's memory layout."""
    while cls.__module__ != "builtins":
        assert cls.__base__ is not None
        cls = cls.__base__
    return cls


def _fields(error: BaseException) -> dict[str, object]:
    """Returns the attributes that `error` keeps outside its `__dict__`, such as slots and an OSError's `errno`."""
    fields: dict[str, object] = {}
    for cls in type(error).__mro__[:-1]:  # `object` has only `__class__`
        for name, field in vars(cls).items():
            if name in _COMMON_FIELDS or not isinstance(field, MemberDescriptorType | GetSetDescriptorType):
                continue
            try:
                value = field.__get__(error)
            except AttributeError:  # it is not set
                continue
            if _is_copied(cls, name, value):
                fields.setdefault(name, value)  # a subclass's field hides that of its base
    return fields


def _is_copied(cls: type, name: str, value: object) -> bool:
    """Whether the field `name`, which `cls` defines, goes into the pickle when it has this value."""
    if value is None and cls.__module__ == "builtins":
        return False  # an OSError prints its `filename` once that is set, even to None
    if name in _SKIPPED_FIELDS:
        return "__slots__" in vars(cls) and type(value) in _SCALARS
    return True
