# SPDX-License-Identifier: Apache-2.0
"""Pickles queue items, and corrects what plain pickle gets wrong between programs:

- `__main__` is another program in each process. So a pickle that names it is followed by the identity of the sender's
  program. (Pickle stops at its own end, so released clients ignore that.)
- A bare `object()` is sent by its dotted name in a module, since a copy is equal to nothing, and a loop that compares
  with it never ends.
- A member of an Enum is sent by its value, and a copy of that may be equal to nothing, too: then it is sent by name.
- An exception would come out without its cause, or not at all (see `raised`).
- A framework's worker has copies of a script's classes and sentinels, which no module holds (see `cloudpickled`).

Nothing here ever imports the program that a sender runs: that would run it.
"""

from __future__ import annotations

import io
import pickle
import sys
from copyreg import dispatch_table
from enum import Enum
from functools import partial
from importlib import import_module
from operator import attrgetter
from types import FunctionType
from typing import Any, Final

import msgpack

from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.main_module import MainModule, find_loaded, is_own_program
from dthreading._system.modules.module_names import MAINS, find_module, module_name
from dthreading._system.modules.project_root import is_installed
from dthreading.errors import ProtocolError
from dthreading.wire import cloudpickled
from dthreading.wire.raised import reduced, runs_code_on_load

__all__ = ["dump", "global_named", "load"]

PICKLE_PROTOCOL: Final = 5
"""Understood by every version that we run on, so clients on different versions share a queue."""

_TRAILER_MARK: Final = b"f"
"""The last byte of an item whose trailer identifies its `__main__`. A plain pickle always ends in a full stop."""

_DEFINITIONS_MARK: Final = b"d"
"""The last byte of the definitions, which stand between the pickle and that trailer; released clients skip them."""

_IN_MAINS: Final = b"_main__"
_DEFINED: Final = (type, FunctionType)


def dump(item: object) -> bytes:
    """The item as bytes, from which `load` makes an equal one.

    Raises:
        TypeError: it cannot be sent, or would not be the same on the other side.

    """
    pickler = _Pickler(with_context=True)
    try:
        try:
            return pickler.dumped(item)
        except Exception:
            if not pickler.has_context:
                raise
            # An exception's `__context__` is dropped if it cannot be pickled: the user did not choose to send it.
            return _Pickler(with_context=False).dumped(item)
    except Exception as error:
        if type(error) is TypeError and error.args[:1] == (_BARE_OBJECT,):
            raise
        raise TypeError(f"a {type(item).__qualname__} cannot be put into a distributed queue: {error}") from error


def load(body: bytes) -> Any:
    """The inverse of `dump`."""
    sender = None
    definitions: dict[str, bytes] = {}
    if body[-1:] == _TRAILER_MARK:
        try:
            main, start = _read_trailer(body, len(body))
            sender = MainModule(*main)
            if body[start - 1 : start] == _DEFINITIONS_MARK:
                definitions, _ = _read_trailer(body, start)
        except Exception as error:  # noqa: BLE001 - msgpack raises half a dozen types, all of them mean this
            raise ProtocolError(f"an item of damaged bytes: {type(error).__name__}") from None
    return _Unpickler(body, sender, definitions).load()


def _trailer(value: object, mark: bytes) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed + len(packed).to_bytes(4, "big") + mark


def _read_trailer(body: bytes, end: int) -> tuple[Any, int]:
    """The value of the trailer that ends there, and where it starts."""
    start = end - 5 - int.from_bytes(body[end - 5 : end - 1], "big")
    return msgpack.unpackb(body[start : end - 5]), start


class _Pickler(pickle.Pickler):
    """Makes the bytes of one item."""

    def __init__(self, *, with_context: bool) -> None:
        self._buffer = io.BytesIO()
        super().__init__(self._buffer, PICKLE_PROTOCOL)
        self._with_context = with_context
        self._has_sentinel = False
        self._script: MainModule | None = None  # whose copies the item has, if this process is a worker
        self._definitions: dict[str, bytes] = {}
        self._needs_trial_load = False
        self.has_context = False

    def dumped(self, item: object) -> bytes:
        self.dump(item)
        body = self._buffer.getvalue()
        if self._has_sentinel or self._script or _IN_MAINS in body:
            if self._definitions:
                body += _trailer(self._definitions, _DEFINITIONS_MARK)
            body += _trailer(self._script or MainModule.here(), _TRAILER_MARK)
        if self._needs_trial_load:
            load(body)
        return body

    def reducer_override(self, item: Any) -> Any:
        if type(item) is object:
            self._has_sentinel = True
            if cloudpickled.is_loaded() and (found := cloudpickled.name_of_sentinel(item)):
                self._script, name = found
                return global_named, (self._script.name, name)
            return global_named, _name_of_global(item)
        if issubclass(type(item), _DEFINED) and item.__module__ == "__main__" and cloudpickled.is_loaded():
            return self._reduce_defined(item)
        if isinstance(item, Enum) and _compares_by_identity(item):
            return getattr, (type(item), item.name)
        if isinstance(item, BaseException) and type(item) not in dispatch_table:
            self.has_context |= item.__context__ is not None
            self._needs_trial_load |= runs_code_on_load(type(item))
            return reduced(item, with_context=self._with_context)
        return NotImplemented

    def _reduce_defined(self, item: type | FunctionType) -> Any:
        """Sends a script's class or function by name, and adds its definition for workers that have no copy."""
        if definition := cloudpickled.definition_of(item):
            self._definitions[item.__qualname__] = definition
        if not cloudpickled.is_copy(item) or not (script := cloudpickled.script_of(item)):
            return NotImplemented
        self._script = script
        return defined_in_script, (item.__qualname__,)


class _Unpickler(pickle.Unpickler):
    """Loads what any client has put.

    Args:
        body: the pickle, and any trailer.
        sender: the sender's program. None: the item has no trailer.
        definitions: of that program's classes and functions, by name.

    """

    def __init__(self, body: bytes, sender: MainModule | None, definitions: dict[str, bytes]) -> None:
        super().__init__(io.BytesIO(body))
        self._definitions = definitions
        self._sender = sender

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == (global_named.__module__, global_named.__name__):
            return self._sentinel
        if (module, name) == (defined_in_script.__module__, defined_in_script.__name__):
            return partial(self.find_class, "__main__")
        if module in MAINS and self._sender is not None:
            return self._of_program(self._sender, name)
        return super().find_class("__main__" if is_own_program(module) else module, name)

    def _of_program(self, sender: MainModule, name: str) -> Any:
        place, has_copies = find_loaded(sender), cloudpickled.is_loaded()
        # A worker that multiprocessing has spawned has imported the script, too, but runs the copies.
        runs_it = place == "__main__" and sys.modules[place].__name__ == "__main__"
        if has_copies and (copy := cloudpickled.find_copy(sender, name, anywhere=not runs_it)) is not None:
            return copy
        try:
            if place is not None:
                return super().find_class(place, name)
        except AttributeError:
            pass  # on another machine, or in another container, the same path may be another program
        if has_copies and (copy := cloudpickled.define(sender, self._definitions.get(name, b""))) is not None:
            return copy
        where = sender.file or "a program that was typed in"
        raise TypeError(
            f"{name} is defined in {where}, the program that its sender runs, and this process has not imported that."
            " Define it in a module that both import"
        )

    def _sentinel(self, defined_in: str, name: str) -> object:
        """The value of that global in this process, or its copy in a worker."""
        if not cloudpickled.is_loaded():
            return self._original(defined_in, name)
        try:
            original = self._original(defined_in, name)
        except (TypeError, AttributeError, ImportError):
            if (copy := cloudpickled.find_sentinel(defined_in, name, None)) is None:
                raise
            return copy
        return cloudpickled.find_sentinel(defined_in, name, original)

    def _original(self, defined_in: str, name: str) -> object:
        module: object = find_module(defined_in)
        if module is None and self._sender is not None and self._sender.name == defined_in:
            place = find_loaded(self._sender)
            module = sys.modules.get(place) if place else None
        elif module is None and (self._sender is not None or _is_library(defined_in)):
            module = import_module(defined_in)
        if module is None:
            raise TypeError(
                f"the item is the object() that its sender knows as {defined_in}.{name}, and this process has not"
                f" imported {defined_in}. Define it in a module that both import"
            )
        found: object = attrgetter(name)(module)
        if type(found) is not object:
            raise TypeError(
                f"the item is the object() that its sender knows as {defined_in}.{name}, which here is {found!r}"
            )
        return found


def defined_in_script(name: str) -> Any:
    """The function that the pickle of a copied class or function names. `_Unpickler` substitutes its own."""
    return attrgetter(name)(sys.modules["__main__"])


def _is_library(defined_in: str) -> bool:
    """Whether it is an installed module, and so safe to import. Any other may be the sender's own program."""
    from importlib.util import find_spec  # noqa: PLC0415 - rarely needed

    try:
        spec = find_spec(defined_in)
    except (ImportError, ValueError):
        return False
    return spec is not None and (not spec.has_location or is_installed(spec.origin or ""))


# --- sentinels -----------------------------------------------------------------------------------------------------

_BARE_OBJECT: Final = (
    "object() cannot be put into a distributed queue: what comes out is a copy, and `item is SENTINEL` would never be"
    " true. Make it a global of a module or an attribute of a module's class (it is then sent by name), or use None,"
    " a string or an Enum member"
)

_known_globals: dict[int, tuple[object, str, str]] = {}
"""id -> (the sentinel, its module, its name): the search through all modules is done once for each sentinel."""


def global_named(defined_in: str, name: str) -> object:
    """The function that a sentinel's pickle names. `_Unpickler` substitutes its own."""
    return _Unpickler(b"", None, {})._sentinel(defined_in, name)  # noqa: SLF001


# Released clients know it under this module and name.
global_named.__module__, global_named.__name__, global_named.__qualname__ = (
    "dthreading.wire.values", "_global_named", "_global_named",
)  # fmt: skip


def _compares_by_identity(member: Enum) -> bool:
    """Whether the member's value compares by identity, so that a copy of it would not find the member."""
    kind: Any = type(member.value)
    return type(member).__reduce_ex__ is Enum.__reduce_ex__ and kind.__eq__ is object.__eq__


def _name_of_global(sentinel: object) -> tuple[str, str]:
    """The module and name under which every process finds `sentinel`: where it is made, not where it is imported."""
    known, defined_in, name = _known_globals.get(id(sentinel), (None, "", ""))
    if known is sentinel and _lookup(defined_in, name) is sentinel:
        return defined_in, name
    with loading():
        from dthreading._system.modules.dotted_names import dotted_name  # noqa: PLC0415 - few have sentinels

    found = dotted_name(sentinel)
    if found is None:
        raise TypeError(_BARE_OBJECT)
    names, name = found
    defined_in = module_name(names) or ""
    _known_globals[id(sentinel)] = (sentinel, defined_in, name)
    return defined_in, name


def _lookup(defined_in: str, name: str) -> object:
    try:
        return attrgetter(name)(find_module(defined_in))
    except AttributeError:
        return None
