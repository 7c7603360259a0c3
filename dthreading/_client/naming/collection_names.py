# SPDX-License-Identifier: Apache-2.0
"""Names the locks and semaphores in a list or dict that a module assigns to a variable, such as `[Lock() for ...]`.

Such a list or dict is a *table*, and the objects are its *members*.

- A member of a list or tuple is known by the order in which it was made, so later changes of the list do not matter.
  Lists may be nested, but hold nothing else: the order of pairs such as `(key, Lock())` may be that of a set.
- A member of a dict is known by a digest of its key, since keys can be secrets. The constructor cannot see the key, so
  the first use of any member reads all keys from the variable. A member without a plain key is private.
"""

import weakref
from enum import Enum
from types import FrameType
from typing import Any, Final, NamedTuple

from dthreading._client.naming import bytecode
from dthreading._client.naming.bytecode import inside_loop
from dthreading._client.naming.executions import UNIQUE_BYTES, execution_of
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import urandom

DIGEST_DIGITS: Final = 32
"""The length of a key's digest, which is enough to rule out collisions. All processes must agree on it."""

_DICT_TYPES: Final = dict, frozendict

_PLAIN_TYPES: Final = frozenset({str, bytes, int, bool, float, type(None)})


class _Statement(NamedTuple):
    """An assignment of a table, in a module's frame."""

    frame: FrameType
    offset: int
    variable: str
    is_dict: bool


class LockTable:
    """The list or dict of one assignment, in one execution of its module."""

    def __init__(self, statement: _Statement, attribute: str) -> None:
        self.attribute = attribute
        self.source = statement.frame.f_code
        self.is_dict = statement.is_dict
        self.size = 0
        """How many objects have been made for the table, of any kind."""
        self.seed = urandom(UNIQUE_BYTES).hex()
        self._globals = statement.frame.f_globals
        self._variable = statement.variable
        self._former_id = id(self._globals.get(self._variable))
        self._keys: dict[int, object] | None = None

    @property
    def is_assigned(self) -> bool:
        """Whether the assignment has been completed, so that the variable has the table."""
        return self._keys is not None or id(self._globals.get(self._variable)) != self._former_id

    def keys(self) -> dict[int, object]:
        """The plain keys of a dict, by the ids of their values. They are read once, after the assignment."""
        if self._keys is None and self.is_assigned:
            table: Any = self._globals.get(self._variable)
            items = list(table.items()) if type(table) in _DICT_TYPES else []
            self._keys = {id(value): key for key, value in reversed(items) if _is_plain(key)}
        return self._keys or {}


class DictMember:
    """A lock or semaphore in a module's dict, whose key is read at its first use. This is a `names.LateKey`."""

    def __init__(self, table: LockTable, instance: object) -> None:
        self._table = table
        self._instance_id = id(instance)
        self.unique = f"{table.seed}{table.size:x}"

    @property
    def is_decided(self) -> bool:
        """Whether the dict can be read."""
        return self._table.is_assigned

    def key(self) -> str | None:
        """Returns the digest of the member's key, or None if it has no plain key."""
        keys = self._table.keys()
        if self._instance_id not in keys:
            return None
        with loading():
            import hashlib  # noqa: PLC0415 - loading OpenSSL takes milliseconds
        return hashlib.sha256(_text_of(keys[self._instance_id]).encode()).hexdigest()[:DIGEST_DIGITS]


def _is_plain(key: object) -> bool:
    """Whether every process can tell the key from all others by `_text_of`."""
    if type(key) is tuple:
        return all(map(_is_plain, key))
    return type(key) in _PLAIN_TYPES or _is_enum_member(key)


def _is_enum_member(key: Any) -> bool:
    return issubclass(type(key), Enum) and _is_plain(key._value_)


def _text_of(key: Any) -> str:
    """Returns a text for a plain key that is the same in every process."""
    if type(key) is tuple:
        return f"({','.join(map(_text_of, key))})"
    if _is_enum_member(key):  # without the module, which is `__main__` in a script
        return f"{type(key).__qualname__}({_text_of(key._value_)})"
    return hex(key) if type(key) in {int, bool} else ascii(key)  # `repr` refuses long integers


_latest_dicts: Final = weakref.WeakValueDictionary[tuple[int, str], LockTable]()
"""The latest table of each variable that has a dict, by the id of the module's globals and the variable's name."""


def table_for(frame: FrameType) -> LockTable | None:
    """Counts the object that `frame` is making in its table, and returns that. None if it goes anywhere else."""
    statement = _statement_of(frame)
    if statement is None:
        return None
    execution = execution_of(statement.frame)
    # At the end of a file, the compiler gives each branch of `a if c else b` its own copy of the assignment. So the
    # assignment is known by its place in the source, unless the code has no columns.
    line, column = bytecode.source_starts(execution.code)[statement.offset // bytecode.UNIT]
    key = id(execution.code), statement.offset if column is None else (line, column)
    table: LockTable | None = execution.assignments.get(key)
    if table is None or table.is_assigned:
        if inside_loop(execution.code, statement.offset):
            return None
        execution = execution_of(statement.frame, is_new=table is not None)
        table = execution.assignments[key] = LockTable(statement, execution.attribute_for(statement.variable))
        variable = id(frame.f_globals), statement.variable
        if (former := _latest_dicts.pop(variable, None)) is not None:
            former.keys()  # while the variable still has that dict
        if table.is_dict:
            _latest_dicts[variable] = table
    table.size += 1
    return table


def _statement_of(frame: FrameType) -> _Statement | None:
    """Returns the assignment of the table into which the result of the frame's call goes, if there is one."""
    call = bytecode.instruction_at(frame.f_code, frame.f_lasti)
    if not bytecode.operation_at(frame.f_code, call).startswith("CALL"):
        return None  # C code has called the constructor, as a `defaultdict` does
    stores = list(bytecode.stores_after(frame.f_code, call, variables=frame.f_globals))
    if stores and not stores[-1].target and frame.f_back is not None and frame.f_back.f_globals is frame.f_globals:
        frame = frame.f_back
        stores = _stores_of_yielded(frame, stores[-1].layers)
    if frame.f_code.co_name != "<module>":
        return None
    for store in reversed(stores):  # the table of `a = b = [Lock()]` is named after `b`
        kinds = [layer.kind for layer in store.layers]
        if store.target and (kinds in ([dict], [tuple]) or set(kinds) == {list}):
            return _Statement(frame, store.offset, store.target, is_dict=kinds == [dict])
    return None


def _stores_of_yielded(consumer: FrameType, layers: tuple[bytecode.Layer, ...]) -> list[bytecode.StoreInstruction]:
    """Follows an element of a generator expression through the frame that runs it, as in `tuple(Lock() for ...)`."""
    code = consumer.f_code
    start = bytecode.instruction_at(code, consumer.f_lasti)
    # The compiler turns some calls of built-in types into a loop, whose FOR_ITER leaves the element on the stack.
    if bytecode.operation_at(code, start) != "FOR_ITER":
        # Otherwise the generator counts as a list. It must come straight from the call that makes it, since something
        # like `zip` could wrap its elements.
        start = bytecode.instruction_at(code, start - bytecode.UNIT)
        if next(bytecode.instructions(code, start)) != (start, "CALL", 0):
            return []
        layers = *layers, bytecode.Layer(list)
    return list(bytecode.stores_after(code, start, layers, consumer.f_globals))
