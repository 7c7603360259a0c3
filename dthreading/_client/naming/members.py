# SPDX-License-Identifier: Apache-2.0
"""Names the locks and semaphores in a list or dict that a module assigns to a variable, such as `[Lock() for ...]`.

Such a list or dict is a *table*, and the objects are its *members*.

- A member of a list or tuple is known by the order in which it was made, so later changes of the list do not matter.
  Lists may be nested, but hold nothing else: the order of pairs such as `(key, Lock())` may be that of a set.
- A member of a dict is known by a digest of its key, since keys can be secrets. The constructor cannot see the key, so
  the first use of any member reads all keys from the variable. A member without a plain key is private.
"""

import weakref
from collections.abc import Iterator
from enum import Enum
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from dthreading._client.naming import bytecode
from dthreading._client.naming.executions import UNIQUE_BYTES, execution_of
from dthreading._client.naming.loops import inside_loop, jump_target
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import urandom

__all__ = ["DictMember", "LockTable", "table_for"]

DIGEST_DIGITS: Final = 32
"""The length of a key's digest, which is enough to rule out collisions. All processes must agree on it."""

_BUILDS: Final = {"BUILD_LIST": list, "BUILD_TUPLE": tuple, "BUILD_MAP": dict}
_ADDS: Final = {"LIST_APPEND": list, "MAP_ADD": dict}
"""The instructions that add to a comprehension or a long display. Their argument says how deep that is in the stack."""

_LIST_TO_TUPLE: Final = "CALL_INTRINSIC_1", 6
"""How the long display of a tuple ends."""

_WITHOUT_RESULT: Final = ("STORE_", "POP_", "END_FOR", "LIST_APPEND", "LIST_EXTEND", "MAP_ADD", "DICT_UPDATE")
_WITHOUT_OPERAND: Final = (
    "LOAD_NAME", "LOAD_GLOBAL", "LOAD_CONST", "LOAD_COMMON", "LOAD_SMALL_INT", "LOAD_FAST", "LOAD_DEREF", "PUSH_NULL",
    "COPY", "NOP", "NOT_TAKEN",
)  # fmt: skip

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
        """How many objects have been made for it, of any kind."""
        self.seed = urandom(UNIQUE_BYTES).hex()
        self._globals = statement.frame.f_globals
        self._variable = statement.variable
        self._former_id = id(self._globals.get(self._variable))
        self._keys: dict[int, object] | None = None

    @property
    def is_assigned(self) -> bool:
        """Whether its statement has ended."""
        return self._keys is not None or id(self._globals.get(self._variable)) != self._former_id

    def keys(self) -> dict[int, object]:
        """The plain keys of a dict, by the ids of their values. They are read once, after the assignment."""
        if self._keys is None and self.is_assigned:
            table = self._globals.get(self._variable)
            items = list(table.items()) if type(table) is dict else []
            self._keys = {id(value): key for key, value in reversed(items) if _is_plain(key)}
        return self._keys or {}


class DictMember:
    """The latest object of a dict. This is a `names.LateKey`."""

    def __init__(self, table: LockTable, instance: object) -> None:
        self._table = table
        self._instance_id = id(instance)
        self.unique = f"{table.seed}{table.size:x}"

    @property
    def is_decided(self) -> bool:
        """Whether the dict can be read."""
        return self._table.is_assigned

    def key(self) -> str | None:
        """The digest of its key; None if it has no plain key."""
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
    if type(key) is tuple:
        return f"({','.join(map(_text_of, key))})"
    if _is_enum_member(key):  # without the module, which is `__main__` in a script
        return f"{type(key).__qualname__}({_text_of(key._value_)})"
    return hex(key) if type(key) in {int, bool} else ascii(key)  # `repr` refuses long integers


_latest_dicts: Final = weakref.WeakValueDictionary[tuple[int, str], LockTable]()
"""By the id of the globals, and the variable."""


def table_for(frame: FrameType) -> LockTable | None:
    """Counts the object that `frame` is making in its table, and returns that. None if it goes anywhere else."""
    statement = _statement_of(frame)
    if statement is None:
        return None
    execution = execution_of(statement.frame)
    key = id(execution.code), statement.offset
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
    """The assignment, if the result of the frame's call goes through displays and comprehensions alone into one."""
    code = frame.f_code
    call = bytecode.instruction_at(code, frame.f_lasti)
    if not bytecode.operation_at(code, call).startswith("CALL"):
        return None  # C code has called the constructor, as a `defaultdict` does
    layers: list[type] = []
    offset, operation, argument = _follow(code, call, layers)
    is_table = layers in ([dict], [tuple]) or set(layers) == {list}
    if code.co_name != "<module>" or not is_table or operation not in {"STORE_NAME", "STORE_GLOBAL"}:
        return None
    return _Statement(frame, offset, code.co_names[argument], is_dict=layers == [dict])


def _follow(code: CodeType, call: int, layers: list[type]) -> tuple[int, str, int]:
    """Follows the call's result into collections, whose types it appends to `layers`, from the innermost.

    Returns the first instruction that does anything else with the result, or with the outermost collection.
    """
    depth = 0  # how many values lie on it in the stack
    for offset, operation, argument, effect in _path(code, call):
        if operation == "SWAP":
            depth = bytecode.depth_after_swap(depth, argument - 1)
        elif depth >= _operands(operation, effect):
            depth += effect
        elif operation in _BUILDS:
            layers.append(_BUILDS[operation])
            depth = 0
        elif operation in _ADDS:
            layers.append(_ADDS[operation])
            depth = argument - 1
        elif operation == "DICT_UPDATE":  # joins the parts of a long display
            depth = argument - 1
        elif (operation, argument) == _LIST_TO_TUPLE:
            layers[-1:] = [tuple]
        else:
            return offset, operation, argument
    return call, "", 0


def _operands(operation: str, effect: int) -> int:
    """How many values an instruction with that net effect takes from the stack."""
    if operation.startswith(_WITHOUT_OPERAND) or (operation.startswith("BUILD_") and effect > 0):
        return 0
    if operation.startswith(_WITHOUT_RESULT):
        return max(0, -effect)
    return 0 if operation == "FOR_ITER" else max(1, 1 - effect)


def _path(code: CodeType, start: int) -> Iterator[tuple[int, str, int, int]]:
    """Yields the instructions that run after `start` if all loops end at once, each with its effect on the stack."""
    jumps: set[int] = set()
    upcoming = bytecode.instructions(code, start + bytecode.UNIT)
    while (instruction := next(upcoming, None)) is not None:
        offset, operation, argument = instruction
        if not operation.startswith(("JUMP_FORWARD", "JUMP_BACKWARD", "FOR_ITER")):
            yield offset, operation, argument, bytecode.depth_change(operation, argument)
            continue
        if offset in jumps:
            return
        jumps.add(offset)
        if operation == "FOR_ITER":
            yield offset, operation, argument, bytecode.depth_change(operation, argument, jump=True)
        upcoming = bytecode.instructions(code, jump_target(code, offset, operation, argument))
