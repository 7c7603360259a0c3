# SPDX-License-Identifier: Apache-2.0
"""Warns about private locks that the program probably means to share.

A lock in a module's mapping, such as `defaultdict(Lock)`, or in a module's object is reached by the same expression in
every process. So it looks shared, yet each process has its own. When two processes have such a lock at the same time,
the second one warns. Such a mapping is called a *table* here.

`find` guesses the expression from the callers' bytecode, and a wrong guess affects only warnings.

`announce` lets the processes find each other without a group, a thread or a file of ours. Each sets a *mark*: a read
lock on one byte of the module's source file, at an offset that is a hash of the expression. This works only on Linux.
"""

import os
import struct
import zlib
from collections.abc import MutableMapping
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from dthreading._client.naming import automatic_names, bytecode
from dthreading._client.process.logger import logger
from dthreading._client.settings.config import NAMING_VARIABLE
from dthreading._client.settings.projects import place_of
from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.module_names import attributes, dotted_name, is_own
from dthreading._system.os_calls import os_fcntl
from dthreading._system.platforms import IS_LINUX

# --- finding other processes that have a lock of the same name

if IS_LINUX:
    import fcntl


FILES_MAX: Final = 32
"""The most source files that are kept open for their marks, since each uses one of the program's descriptors."""

_FLOCK: Final = struct.Struct("hhqqi4x")
"""`struct flock` of Linux: type, whence, start, length and pid."""

_sources: Final[dict[str, Descriptor]] = {}
"""The source files that are kept open for their locks, by path."""

_reported: Final[set[tuple[str, int]]] = set()
"""The file and the byte of each lock that this process or another one has warned of."""


def announce(module: dict[str, Any], dotted: str) -> bool:
    """Marks this process as having the lock that the module with these globals reaches by the name `dotted`.

    Returns whether the caller should warn: another process has that lock too, and no running process has warned of it.
    Raises OSError if the source file cannot be opened or locked.
    """
    if not IS_LINUX or not hasattr(fcntl, "F_OFD_SETLK"):
        return False
    place = place_of(module, code_file="")  # the module's own file, whichever code makes the lock
    source = _open_source(place.file)
    if source is None:
        return False
    # Each name has two adjacent bytes: one for the processes that have the lock, and one for those that have warned.
    identity = (place.namespace(named=False), os.getuid(), os.environ.get("DTHREADING_NAMESPACE"), dotted)
    presence_byte = 2 * zlib.crc32(ascii(identity).encode())
    warning_byte = presence_byte + 1
    _mark(source, presence_byte)
    if not _is_marked_by_another(source, presence_byte) or (place.file, warning_byte) in _reported:
        return False
    _reported.add((place.file, warning_byte))
    is_first = not _is_marked_by_another(source, warning_byte)
    _mark(source, warning_byte)
    return is_first


def _mark(source: Descriptor, byte: int) -> None:
    assert IS_LINUX
    os_fcntl(source.number, fcntl.F_OFD_SETLK, _flock(fcntl.F_RDLCK, byte))


def _is_marked_by_another(source: Descriptor, byte: int) -> bool:
    """Asks whether a write lock would conflict, which it does with any mark but this process's own."""
    assert IS_LINUX
    conflict = os_fcntl(source.number, fcntl.F_OFD_GETLK, _flock(fcntl.F_WRLCK, byte))
    lock_type, *_ = _FLOCK.unpack(conflict)
    return bool(lock_type != fcntl.F_UNLCK)


def _flock(lock_type: int, byte: int) -> bytes:
    """The `struct flock` for one byte. A lock of an open file description must have the pid 0."""
    return _FLOCK.pack(lock_type, os.SEEK_SET, byte, 1, 0)


def _open_source(path: str) -> Descriptor | None:
    """The descriptor that holds this process's marks in that file; None if too many files are open."""
    source = _sources.get(path)
    if source is not None and source.is_ours():  # the program may have closed it
        return source
    if len(_sources) >= FILES_MAX:
        return None
    opened = Descriptor(move_to_high_number(os.open(path, os.O_RDONLY)))
    if source is not None and _sources.get(path) is source:  # the one that the program has closed
        _sources.pop(path, None)
    # Racing threads must agree on one descriptor: a mark through a second one would look like another process's.
    source = _sources.setdefault(path, opened)
    if source is not opened:
        opened.close()
    return source


def _leave_to_parent() -> None:
    """Closes a forked child's inherited descriptors, through which its parent's marks would look like its own."""
    while _sources:
        _, source = _sources.popitem()
        source.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)


# --- finding the expression by which a module reaches a lock

CALLS_MAX: Final = 6
"""How many frames above the constructor the table or module is looked for."""

_CONSTRUCTORS: Final = frozenset({"__init__", "__new__", "__post_init__", "__attrs_post_init__"})
_VARIABLE_LOADS: Final = ("LOAD_NAME", "LOAD_GLOBAL", "LOAD_FAST", "LOAD_DEREF")


class LockPath(NamedTuple):
    """The dotted name by which a module reaches the lock, or its table."""

    module_globals: dict[str, Any]
    dotted: str
    is_table: bool
    """Whether `dotted` names a collection of locks, and not the lock itself."""

    @property
    def name(self) -> str:
        """The dotted name with its module, which is the same in every process."""
        return f"{place_of(self.module_globals, '').module}.{self.dotted}"

    def advice(self, kind: str) -> str:
        """The call to suggest, which would make a shared lock."""
        if self.is_table:
            return f"{kind}(name=f'{self.name}[{{key}}]') in place of {self.dotted}[key]"
        return automatic_names.named_calls(kind, self.name)


class _Loaded(NamedTuple):
    """The value of a variable or attribute, and the offset of the instruction that loads it."""

    offset: int
    value: object


def find(frame: FrameType) -> LockPath | None:
    """Returns how a module reaches the private lock that `frame` makes, or None if that does not look shared."""
    return in_table(frame) or _of_object(frame)


def warn_if_duplicated(path: LockPath, frame: FrameType, kind: str) -> None:
    """Notes that this process has the lock, a `kind` made in `frame`, and warns if another process has one like it."""
    is_warning_due = announce(path.module_globals, path.dotted)
    if is_warning_due:
        logger.warning(
            "%s:%d: two processes have %s, and each has its own %s there, which excludes only its threads. To share"
            " it, name it, as in %s; to keep it private and silence this warning, pass private=True or set %s=auto",
            frame.f_code.co_filename, frame.f_lineno, path.name, kind, path.advice(kind), NAMING_VARIABLE,
        )  # fmt: skip


def in_table(frame: FrameType) -> LockPath | None:
    """The module's table for which the lock is made, if there is one.

    Three forms are recognised: `table[key]` on a `defaultdict`, `table.setdefault(key, Lock())`, and `table[key] =
    Lock()`. The table is taken to be the mapping that the line loads nearest to the call.
    """
    receiver = _skip_factories(frame)
    if receiver is None:
        return None
    for value in _table_candidates(receiver):
        if issubclass(type(value), MutableMapping):  # `isinstance` could run a `__class__` property
            name = dotted_name(value, installed=False)
            return None if name is None else LockPath(name.module, name.dotted, is_table=True)
    return None


def _table_candidates(frame: FrameType) -> list[object]:
    """The values in the frame's current line that may be the lock's table, the nearest to the call first."""
    call = _current_offset(frame)
    if bytecode.is_stored_under_key(frame.f_code, call):  # `table[key] = Lock()` loads the table after the call
        return [value for offset, value in _loaded_in_line(frame) if offset > call]
    may_call_setdefault = "setdefault" in frame.f_code.co_names  # anywhere in the function
    if _is_in_subscript(frame) or may_call_setdefault:
        return [value for offset, value in reversed(_loaded_in_line(frame)) if offset < call]
    return []


def _skip_factories(frame: FrameType) -> FrameType | None:
    """The first frame that does more than return the new lock, as `lambda: Lock()` does. None if it is too far up."""
    for caller in _stack_from(frame):
        is_factory = not _is_in_subscript(caller) and _is_returned(caller)
        if not is_factory or caller.f_back is None:
            return caller
    return None


def _is_in_subscript(frame: FrameType) -> bool:
    """Whether the frame is evaluating `table[key]`, which calls a factory if the key is missing."""
    return bytecode.operation_at(frame.f_code, _current_offset(frame)) == "BINARY_OP"


def _loaded_in_line(frame: FrameType) -> list[_Loaded]:
    """The variables of the line that runs, and their attributes."""
    with loading():
        from dis import get_instructions  # noqa: PLC0415 - slow to import, and few programs have tables

    variables = {**frame.f_globals, **frame.f_locals}
    loaded: list[_Loaded] = []
    for instruction in get_instructions(frame.f_code):
        if instruction.positions is None or instruction.positions.lineno != frame.f_lineno:
            continue
        if instruction.opname == "LOAD_ATTR" and loaded:
            owner = loaded[-1].value
            loaded.append(_Loaded(instruction.offset, _static_attribute(owner, instruction.argval)))
        elif any(load in instruction.opname for load in _VARIABLE_LOADS):  # also STORE_FAST_LOAD_FAST and the like
            names = instruction.argval
            if not isinstance(names, tuple):  # one instruction may load two
                names = (names,)
            loaded += [_Loaded(instruction.offset, variables.get(name)) for name in names]
    return loaded


def _static_attribute(owner: object, name: str) -> object:
    """The attribute, or None. Unlike `getattr`, it runs none of the program's code."""
    for namespace in map(attributes, (owner, *type(owner).__mro__)):
        if name in namespace:
            return namespace[name]
    return None


def _of_object(frame: FrameType) -> LockPath | None:
    """The module's variable whose object contains the lock, such as "pool.lock" for `pool = Pool()`.

    Walks up the stack. Each constructor adds the attribute that it assigns to, a function that returns the object is
    passed over, and an assignment to a variable of the program's own module ends the search.
    """
    attributes_to_lock: list[str] = []
    for caller in _stack_from(frame):
        code = caller.f_code
        call = _current_offset(caller)
        store = bytecode.store_after(code, call)
        is_direct = caller is frame  # a variable that this frame assigns is the lock itself, and no object around it
        if code.co_name in _CONSTRUCTORS:
            attribute = bytecode.attribute_store_after(code, call)
            if attribute is not None:
                attributes_to_lock.insert(0, attribute)
            elif not attributes_to_lock:
                if _is_argument(code, call):
                    return None  # the enclosing call may name the lock
                attributes_to_lock.append("lock")  # the attribute is unknown, so the warning uses a likely one
        elif not is_direct and store is not None and is_own(caller.f_globals):
            return _of_variable(caller, store, attributes_to_lock)
        elif not _is_returned(caller):
            return None
    return None


def _is_argument(code: CodeType, call: int) -> bool:
    """Whether more arguments follow the call's result, as in `Condition(Lock(), name="orders")`."""
    return bytecode.operation_after(code, call).startswith("LOAD")


def _of_variable(frame: FrameType, store: bytecode.StoreInstruction, attributes_to_lock: list[str]) -> LockPath | None:
    """How the module reaches the lock from the variable that `store` assigns; None if each evaluation has its own."""
    if store.is_global:
        variable = store.target
    else:
        name = automatic_names.automatic_name(frame, _current_offset(frame))
        if name is None:
            return None
        variable = name.attribute
    return LockPath(frame.f_globals, ".".join([variable, *attributes_to_lock]), is_table=False)


def _is_returned(frame: FrameType) -> bool:
    """Whether the frame returns the result of the call that it is making."""
    return bytecode.operation_after(frame.f_code, frame.f_lasti) == "RETURN_VALUE"


def _current_offset(frame: FrameType) -> int:
    """The offset of the instruction that the frame is executing."""
    return bytecode.instruction_at(frame.f_code, frame.f_lasti)


def _stack_from(frame: FrameType) -> list[FrameType]:
    """The frame and its callers, CALLS_MAX at most."""
    frames = [frame]
    while len(frames) < CALLS_MAX and (caller := frames[-1].f_back) is not None:
        frames.append(caller)
    return frames
