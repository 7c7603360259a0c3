# SPDX-License-Identifier: Apache-2.0
"""The base of all public objects, for threads and for coroutines.

A *handle* has the public methods, and passes each call to its *implementation*, which is local or shared. Users
subclass handles, so the few names that we keep on them begin with `_dthreading_`.

A program with only private objects of asyncio imports this module, so it must not import the rest of the client.
"""

from typing import TYPE_CHECKING, Any, ClassVar, Final
lazy from collections.abc import Callable

from dthreading._client.kinds import excludes
from dthreading._client.naming import names
from dthreading._system.stdlib_compat import prefer_users_attributes
from dthreading.wire.messages import Lifetime

_PRIVATE: Final = Lifetime.PRIVATE  # for constructors: looking up a member of an enum is slow


class Overridable[T]:
    """A read-only property, except that a subclass may assign an attribute of its own under that name."""

    def __init__(self, get: Callable[[Any], T], doc: str = "") -> None:
        self._get = get
        self.__doc__ = doc

    def __get__(self, handle: object, owner: type | None = None) -> T:
        return self if handle is None else self._get(handle)  # type: ignore[return-value]


class Handle:
    """A public object, such as a Lock or a Queue."""

    __slots__ = ()  # asyncio's classes have none, so a subclass may add any base, and finds all its state in `vars`

    _dthreading_impl: Any
    """The implementation. A move replaces it, so a method reads it anew at each call."""
    _dthreading_kind: ClassVar[str]
    """The kind's name on the wire."""
    _dthreading_later_methods: ClassVar[tuple[str, ...]] = ()
    """The public names that the standard library's class lacks, which must not hide those of a subclass."""

    if TYPE_CHECKING:

        @property
        def name(self) -> str:
            """The name under which the group knows it."""
            ...

    else:
        name = Overridable(lambda self: self._dthreading_impl.name, "The name under which the group knows it.")

    def __init_subclass__(cls, /, **keywords: object) -> None:
        super().__init_subclass__(**keywords)
        prefer_users_attributes(cls, [*cls._dthreading_later_methods, "__sentry_repr__"])


def handle_for[H: Handle](cls: type[H], implementation: object) -> H:
    """Makes a handle without running `__init__`, which would choose a name."""
    handle = cls.__new__(cls)
    handle._dthreading_impl = implementation
    return handle


def choose_name(
    handle: Handle, name: str | None, private: bool, temporary: bool, *arguments: object
) -> names.Name | names.Site:
    """Returns the name for an object under construction, or only its call site if that makes private objects.

    The constructor must call this directly, since the program's line is found by counting frames. A semaphore passes
    its value as `arguments`.
    """
    if temporary:
        name = names.as_temporary(name)
    if private:
        return names.declared_private(handle, name)
    if name is not None:
        return names.name_given(handle, name, depth=1)
    cls = type(handle)
    kind = cls._dthreading_kind
    # A user's subclass only inherits its kind, and its constructors may add frames.
    if "_dthreading_kind" in cls.__dict__ and (site := names.private_site(2, kind)) is not None:
        return site
    return names.name_for(handle, cls.__name__, excludes=excludes(kind, arguments))


def is_private(chosen: names.Name | names.Site) -> bool:
    """Whether `choose_name` has made the object private."""
    return not isinstance(chosen, names.Name) or chosen.lifetime is _PRIVATE


def place(handle: Handle) -> str:
    """Returns the part `at 0x... name='...'` of a `repr`."""
    return f"at {id(handle):#x} name={handle._dthreading_impl.name!r}"


def describe(handle: Handle, state: str) -> str:
    """Returns the usual `repr` of a handle, which ends with `state`."""
    cls = type(handle)
    return f"<{cls.__module__}.{cls.__qualname__} {place(handle)}: {state}>"
