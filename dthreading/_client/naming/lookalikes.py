# SPDX-License-Identifier: Apache-2.0
"""Warns of private locks that look shared: those in a module's table (`defaultdict(Lock)`), list or object.
Each process has its own under the same name. When two processes have one at the same time, the second warns.

The processes find each other without a group, a thread or a file of ours: each takes a read lock on one byte of the
module's source file, chosen by that name. Only the first few locks of each call site are checked.
"""

import os
import struct
import zlib
from collections.abc import MutableMapping
from types import FrameType
from typing import Any, Final, NamedTuple

from dthreading._client.naming import automatic_names, bytecode
from dthreading._client.process.logger import logger
from dthreading._client.settings.config import NAMING_VARIABLE
from dthreading._client.settings.projects import place_of
from dthreading._system.modules.dotted_names import attributes, dotted_name, is_own
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import Descriptor, raised

__all__ = ["Lookalike", "check", "in_table"]

CALLS_MAX: Final = 6
"""How many frames above the constructor the table or module is looked for."""

FILES_MAX: Final = 32
"""The most source files that are kept open."""

_CONSTRUCTORS: Final = frozenset({"__init__", "__new__", "__post_init__", "__attrs_post_init__"})
_COMPREHENSIONS: Final = frozenset({"<listcomp>", "<dictcomp>", "<genexpr>"})
_SUBSCRIPTS: Final = frozenset({"BINARY_SUBSCR", "BINARY_OP"})


class Lookalike(NamedTuple):
    """The dotted name by which a module reaches the lock, or its table."""

    module: dict[str, Any]
    dotted: str
    is_table: bool

    @property
    def name(self) -> str:
        """The same in every process."""
        return f"{place_of(self.module, '').module}.{self.dotted}"

    def advice(self, kind: str) -> str:
        """The call that would share it."""
        if self.is_table:
            return f"{kind}(name=f'{self.name}[{{key}}]') in place of {self.dotted}[key]"
        return f"{kind}(name={self.name!r})"


def check(frame: FrameType, kind: str) -> bool:
    """Returns whether the private `kind` made in `frame` looks shared, and warns if another process has one like it."""
    found = in_table(frame) or _of_object(frame) or _in_collection(frame)
    if found is not None and _is_second(found):
        logger.warning(
            "%s:%d: two processes have %s, and each has its own %s there, which excludes only its threads. To share"
            " it, name it, as in %s; to keep it private and hear no more of it, pass private=True or set %s=auto",
            frame.f_code.co_filename, frame.f_lineno, found.name, kind, found.advice(kind), NAMING_VARIABLE,
        )  # fmt: skip
    return found is not None


def in_table(frame: FrameType) -> Lookalike | None:
    """The table that the lock is made for: by its factory, by `setdefault`, or to be stored under a key."""
    for _ in range(CALLS_MAX):
        code, call = frame.f_code, bytecode.instruction_at(frame.f_code, frame.f_lasti)
        is_missing = bytecode.operation_at(code, call) in _SUBSCRIPTS
        if is_missing or not _is_returned(frame) or frame.f_back is None:
            break
        frame = frame.f_back
    else:
        return None
    is_stored = bytecode.is_stored_under_key(code, call)
    if not (is_missing or is_stored or "setdefault" in code.co_names):
        return None
    loaded = _loaded_in_line(frame)
    before, behind = [one for at, one in loaded if at < call], [one for at, one in loaded if at > call]
    for value in behind if is_stored else reversed(before):
        if issubclass(type(value), MutableMapping):
            found = dotted_name(value, installed=False)
            return None if found is None else Lookalike(*found, is_table=True)
    return None


def _loaded_in_line(frame: FrameType) -> list[tuple[int, object]]:
    """The variables of the line that runs, and their attributes, each with its offset."""
    with loading():
        from dis import get_instructions  # noqa: PLC0415 - slow to import, and few programs have tables

    variables = {**frame.f_globals, **frame.f_locals}
    loaded: list[tuple[int, object]] = []
    for one in get_instructions(frame.f_code):
        if one.positions is None or one.positions.lineno != frame.f_lineno:
            continue
        if one.opname in {"LOAD_ATTR", "LOAD_METHOD"} and loaded:
            owner = loaded[-1][1]
            places = map(attributes, (owner, *type(owner).__mro__))
            loaded.append((one.offset, next((place[one.argval] for place in places if one.argval in place), None)))
        elif any(load in one.opname for load in ("LOAD_NAME", "LOAD_GLOBAL", "LOAD_FAST", "LOAD_DEREF")):
            names = one.argval if isinstance(one.argval, tuple) else (one.argval,)
            loaded += [(one.offset, variables.get(name)) for name in names]
    return loaded


def _of_object(frame: FrameType) -> Lookalike | None:
    """The module global that the lock ends up in, through constructors and functions that return what they make."""
    dotted = ""
    for calls in range(CALLS_MAX):
        code, call = frame.f_code, bytecode.instruction_at(frame.f_code, frame.f_lasti)
        store = bytecode.store_after(code, call)
        if code.co_name in _CONSTRUCTORS:
            attribute = bytecode.attribute_store_after(code, call)
            if not (attribute or dotted) and bytecode.operation_after(code, call).startswith(("LOAD", "KW_NAMES")):
                return None  # an argument, as in `Condition(Lock(), name="orders")`
            if attribute or not dotted:
                dotted = f".{attribute or 'lock'}{dotted}"
        elif calls and store is not None and is_own(frame.f_globals):
            named = ("", store.target) if store.is_global else automatic_names.automatic_name(frame, call)
            if named is None:
                return None
            _, place = named
            return Lookalike(frame.f_globals, place + dotted, is_table=False)
        elif not _is_returned(frame):
            return None
        if frame.f_back is None:
            return None
        frame = frame.f_back
    return None


def _in_collection(frame: FrameType) -> Lookalike | None:
    """The module global whose display or comprehension the lock is made for, as in `[Lock() for _ in range(8)]`."""
    if not bytecode.is_collected(frame.f_code, bytecode.instruction_at(frame.f_code, frame.f_lasti)):
        return None
    if frame.f_code.co_name in _COMPREHENSIONS and frame.f_back is not None:
        frame = frame.f_back
    if frame.f_code.co_name != "<module>" or not is_own(frame.f_globals):
        return None
    store = bytecode.next_store(frame.f_code, bytecode.instruction_at(frame.f_code, frame.f_lasti))
    return None if store is None else Lookalike(frame.f_globals, store.target, is_table=True)


def _is_returned(frame: FrameType) -> bool:
    return bytecode.operation_after(frame.f_code, frame.f_lasti) == "RETURN_VALUE"


# --- the other process ----------------------------------------------------------------------------------------------

_sources: Final[dict[str, Descriptor]] = {}


def _is_second(found: Lookalike) -> bool:
    """Marks this process as having the lock. Returns whether another one has too, and no running process has warned."""
    import fcntl  # noqa: PLC0415 - not every system has it

    place = place_of(found.module, "")
    source = _sources.get(place.file)
    if source is None or not source.is_ours():
        if len(_sources) >= FILES_MAX or not hasattr(fcntl, "F_OFD_SETLK"):
            return False
        source = _sources[place.file] = Descriptor(raised(os.open(place.file, os.O_RDONLY)))

    def ask(command: int, kind: int, byte: int) -> bool:
        answer = fcntl.fcntl(source.number, command, _FLOCK.pack(kind, os.SEEK_SET, byte, 1, 0))
        return bool(_FLOCK.unpack(answer)[0] != fcntl.F_UNLCK)

    whose = (place.namespace(named=False), os.getuid(), os.environ.get("DTHREADING_NAMESPACE"), found.dotted)
    has = 2 * zlib.crc32(ascii(whose).encode())
    told = has + 1
    ask(fcntl.F_OFD_SETLK, fcntl.F_RDLCK, has)
    if not ask(fcntl.F_OFD_GETLK, fcntl.F_WRLCK, has) or (place.file, told) in _told:
        return False
    _told.add((place.file, told))
    is_first = not ask(fcntl.F_OFD_GETLK, fcntl.F_WRLCK, told)
    ask(fcntl.F_OFD_SETLK, fcntl.F_RDLCK, told)
    return is_first


_FLOCK: Final = struct.Struct("hhqqi4x")
_told: Final[set[tuple[str, int]]] = set()


def _leave_to_parent() -> None:
    while _sources:
        _sources.popitem()[1].close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)
