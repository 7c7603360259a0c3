# SPDX-License-Identifier: Apache-2.0
"""What a replicated class is in a calling process: a proxy whose methods are calls."""

from __future__ import annotations

import _thread
import contextlib
import dis
import inspect
import linecache
import os
from functools import cached_property
from types import FunctionType, GenericAlias
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, NoReturn

from dthreading._client import loader as _loader  # noqa: F401 - makes forks know of these objects
from dthreading._client.naming.names import name_given
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import CALL, CALL_GUARDED, READ, Target
from dthreading._system.modules.module_names import find_module
from dthreading.errors import ClassMismatch
from dthreading.objects import registration
from dthreading.objects.bundler import PLAIN, ForwardReference
from dthreading.objects.class_info import ClassInfo
from dthreading.objects.stubs import stub
from dthreading.wire.classes.data import Data
from dthreading.wire.classes.marks import is_public, signature_of

if TYPE_CHECKING:
    from dthreading._client.proxies.lifetimes import Pin
    from dthreading._client.session.calls import CallPolicy

__all__ = ["Method", "Shared", "shared_class"]

NO_CLASSES: Final = "'Object' is no kind of object"
"""The error of a group that does not support classes, such as one of version 0.1.0."""

NO_ARGUMENTS: Final = Data({}).dumps([])


class Method(NamedTuple):
    """How one method is called."""

    name: str
    operation: str
    policy: CallPolicy


_reattaching: Final = _thread.RLock()
"""Held briefly while a proxy re-attaches after its class was registered."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reattaching._at_fork_reinit)  # type: ignore[attr-defined]  # noqa: SLF001


class Shared(Proxy):
    """The base of all replicated classes, as callers see them."""

    __slots__ = ("_shared_given",)

    _proxy_kind: ClassVar = "Object"
    _proxy_probe = ("is_made", ())
    _shared_known: ClassVar[ClassInfo]

    _shared_given: tuple[tuple[Any, ...], dict[str, Any]]

    def _shared_begin(self, name: str | None, arguments: tuple[Any, ...], named: dict[str, Any]) -> None:
        cls: Any = self._shared_known.cls
        if "_shared_known" not in vars(type(self)):
            own = type(self).__name__
            raise TypeError(f"{own} is not replicated, though its base {cls.__name__} is: decorate it, too")
        if inspect.isabstract(cls):
            cls.__new__(cls)  # Python says which methods are missing
        with contextlib.suppress(ValueError):  # a dict of the user's, say, takes what a dict takes
            signature_of(cls).bind(*arguments, **named)
        self._shared_given = arguments, named
        try:
            described = self._shared_known.described(arguments, named)
        except ForwardReference:
            described = ()
        if name is None:
            self._proxy_init(None, *described)
        else:
            self._proxy_set_name(
                name_given(self, name, 1, alone=True), described
            )  # in the namespace of `named`'s caller

    def _proxy_settle(self) -> None:
        if not self._proxy_target.arguments:
            self._proxy_target.arguments = self._shared_known.described(*self._shared_given)
        super()._proxy_settle()

    def _proxy_exist(self, policy: CallPolicy, seconds: float | None) -> None:
        self._shared_ask(*self._proxy_probe, policy, seconds)  # it may have to register the class

    def _shared_call(self, method: Method, values: list[Any], seconds: float | None = None) -> Any:
        arguments = self._shared_arguments(method, values)
        policy = method.policy
        if seconds == 0 and policy is CALL_GUARDED:
            arguments, policy = (*arguments, False), CALL
        answer = self._shared_ask(method.operation, arguments, policy, seconds)
        if answer is False:
            raise TimeoutError(f"{type(self).__name__}.{method.name}() has waited for {seconds:g} s in vain")
        return self._shared_result(answer)

    def _shared_arguments(self, method: Method, values: list[Any]) -> tuple[Any, ...]:
        """The arguments of the operation that calls `method`."""
        if method.name == "__exit__":
            values = [_sendable(value) for value in values]
        return method.name, self._shared_known.data.dumps(values) if values else NO_ARGUMENTS

    def _shared_result(self, answer: Any) -> Any:
        """Returns or raises what the method did, given the operation's answer."""
        if type(answer) is bytes:
            return self._shared_known.data.loads(answer)
        if answer is True:
            return self
        raise self._shared_error(*answer)

    def _shared_ask(
        self, operation: str, arguments: tuple[Any, ...], policy: CallPolicy, seconds: float | None = None
    ) -> Any:
        pin = self._proxy_pin  # held to the end: another thread may re-attach the proxy during this call
        former = pin.target
        try:
            return self._proxy_call(operation, arguments, policy, seconds if policy.parks else None).value
        except TypeError as mismatch:
            if not isinstance(mismatch, ClassMismatch) and NO_CLASSES not in str(mismatch):
                raise
            try:
                registration.define(self._shared_known, former.namespace, mismatch)
            except ClassMismatch:
                if not former.known:  # the attachment was refused; a later call may succeed with a new one
                    self._shared_reattach(former)
                raise
        pin = self._shared_reattach(former)
        try:
            return self._proxy_call(operation, arguments, policy, seconds if policy.parks else None).value
        except ClassMismatch as mismatch:
            raise ClassMismatch(f"{mismatch}: another program has brought it since; start this one again") from None

    def _shared_reattach(self, former: Target) -> Pin:
        """Attaches to the object anew, unless another thread has done so and may be using that attachment."""
        with _reattaching:
            if self._proxy_target is former:
                self._proxy_point_to(
                    Target(former.namespace, former.name, former.kind, former.arguments, former.lifetime)
                )
            return self._proxy_pin

    def _shared_error(self, name: str, details: bytes, module: str, line: int) -> Exception:
        """The exception that a method raised in the group, with a note of where."""
        error = self._shared_known.data.loads_error(name, details)
        if line:
            file = getattr(find_module(module), "__file__", None) or module
            text = linecache.getline(file, line).strip()
            error.add_note(f'in the group: File "{file}", line {line}{": " if text else ""}{text}')
        return error

    def __getattr__(self, name: str) -> NoReturn:
        cls = type(self).__name__
        raise AttributeError(
            f"a replicated {cls} has no attribute {name!r} here: what is on self is kept by the group, and a method"
            " marked with @reads can return it"
        )

    def __setattr__(self, name: str, value: object) -> None:
        if not (name.startswith("_") or getattr(getattr(type(self), name, None), "fset", None)):
            raise AttributeError(
                f"{name!r} cannot be set here: what is on self is kept by the group, and a method can change it"
            )
        super().__setattr__(name, value)

    def __repr__(self) -> str:
        cls = type(self)
        return f"<{cls.__module__}.{cls.__qualname__} {self._proxy_place()}>"


def _sendable(value: Any) -> Any:
    """An argument of `__exit__` in a form that can be sent: the error's class name, its text, and no traceback."""
    if isinstance(value, tuple):
        return tuple([_sendable(one) for one in value])
    if isinstance(value, type):
        return value.__name__
    return str(value) if isinstance(value, BaseException) else None


_FROM_OBJECT: Final = frozenset(dir(object)) | {"__dict__", "__weakref__", "__slots__", "__module__", "__annotations__"}


def shared_class(cls: type, version: int) -> type:
    """The class that callers use in the place of `cls`: its name, its signature, and calls for methods."""
    known = ClassInfo(cls, version)
    functions = map(inspect.unwrap, _functions(cls))
    guarded = any("then" in function.__code__.co_names for function in functions if hasattr(function, "__code__"))
    held: dict[str, Any] = {
        "__doc__": cls.__doc__,
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__slots__": (),
        PLAIN: cls,
        "_shared_known": known,
    }
    own = _on_self(cls)
    if "name" in own:  # the user's attribute lives in the group; hide the proxy's own `name`
        held["name"] = property(lambda self: self.__getattr__("name"))
    for name in dir(cls):
        value = inspect.getattr_static(cls, name)
        if isinstance(value, cached_property):
            value = property(value.func)
        is_plain = isinstance(value, staticmethod | classmethod | type)
        if isinstance(value, property) or (not is_plain and isinstance(inspect.unwrap(value), FunctionType)):
            if is_public(name):
                held[name] = _stub_for(name, value, guarded=guarded)
        elif name not in _FROM_OBJECT and not name.startswith("_") and name not in own:
            held[name] = value
    if hasattr(cls, "__class_getitem__"):  # Cache[str, int]()
        held["__class_getitem__"] = classmethod(GenericAlias)

    def begin(self: Any, *arguments: Any, **named: Any) -> None:
        try:
            self._shared_begin(None, arguments, named)
        except TypeError as error:
            if str(error).endswith("unexpected keyword argument 'name'"):  # as a lock is named
                instead = f"named({named['name']!r}, {cls.__name__})"
                raise TypeError(f"{cls.__name__}() takes no name: write {instead}") from None
            raise

    begin.__name__ = "__init__"
    begin.__wrapped__ = cls.__init__  # type: ignore[attr-defined, misc]
    held["__init__"] = begin
    base = next((base for base in cls.__mro__ if issubclass(base, Shared)), Shared)
    return type(cls.__name__, (base,), held)


def _functions(cls: type) -> list[FunctionType]:
    return [value for base in cls.__mro__ for value in vars(base).values() if isinstance(value, FunctionType)]


def _on_self(cls: type) -> set[str]:
    """The names of instance attributes. A class attribute of such a name is only a default."""
    found = set(getattr(cls, "__dataclass_fields__", ()))
    for function in _functions(cls):
        found |= {one.argval for one in dis.get_instructions(function) if one.opname == "STORE_ATTR"}
    return found


def _stub_for(name: str, value: Any, *, guarded: bool) -> Any:
    function: Any = value.fget if isinstance(value, property) else value
    if isinstance(value, property) and not isinstance(function, FunctionType):
        function = lambda _: None  # noqa: E731 - all that matters here is that it takes nothing
    marks = function.__dict__
    if isinstance(value, property) or ("reads" in marks and "when" not in marks):
        method = Method(name, "look", READ)
    else:
        method = Method(name, "call", CALL_GUARDED if "when" in marks or guarded else CALL)
    made = stub(function, method)
    if not isinstance(value, property):
        return made
    setter = value.fset and stub(value.fset, Method(f"{name}=", "call", CALL))
    return property(made, setter, doc=value.__doc__)
