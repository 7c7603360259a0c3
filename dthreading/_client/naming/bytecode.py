# SPDX-License-Identifier: Apache-2.0
"""Reads from CPython's bytecode which callable a call uses, where its result goes, and whether it is in a loop.

This lets `lock = Lock()` be named after its variable even where no source is available. A parameter `call` is the
offset of the call's instruction, as in a frame's `f_lasti`. An *operation* is the name of an opcode.

A new Python may compile an assignment differently, and a lock that we lose sight of is silently private. So
tests/dthreading/_client/naming/test_random_assignments.py compares our names with the syntax trees of random programs.
"""

from bisect import bisect_left
from collections.abc import Callable, Container, Iterator
from itertools import batched
from opcode import HAVE_ARGUMENT, hasjrel, opmap, opname, stack_effect
from types import CodeType
from typing import Final, NamedTuple

# --- following the result of a call

UNIT: Final = 2
"""The bytes of an instruction, or of a cache entry behind one. Offsets count bytes, and jumps count these units."""

_NO_OPERATION: Final = ""
"""The operation of an instruction that was not found."""

_SKIPPED: Final = frozenset({"COPY", "NOP"})
"""The operations that may come between a call and the store of its result: `a = b = Lock()` copies it first."""

JUMPS: Final = frozenset(opname[operation] for operation in hasjrel)

TERMINATORS: Final = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
"""Prefixes of the instructions that never fall through to the next one. (Conditional jumps have other names.)"""

_JUMPS_TAKEN: Final = ("JUMP_", "FOR_ITER", "SEND", "POP_JUMP_IF_TRUE")
"""Prefixes of the jumps that `_path` takes. It leaves each loop at once, and takes `a or b` to be `a`."""

_STORES: Final = frozenset({"STORE_NAME", "STORE_GLOBAL", "YIELD_VALUE"})
"""The instructions at which a value arrives. A function's variables do not count, since they are new in each call."""

# The table of instructions, by prefix. `stack_effect` tells only by how much an instruction changes the height of the
# stack. Most instructions replace one or more operands with their result, and these are the exceptions.
_WITHOUT_OPERAND: Final = ("LOAD_", "PUSH_NULL")
_WITHOUT_RESULT: Final = ("STORE_", "POP_", "JUMP_", "NOP", "NOT_TAKEN", "LIST_", "MAP_ADD", "DICT_")
_ORDINARY: Final = ("LOAD_ATTR", "LOAD_SPECIAL", "LOAD_SUPER_ATTR", "LOAD_FROM_DICT", "STORE_FAST_LOAD_FAST")
"""These have one of the prefixes above, and yet both an operand and a result."""

_BUILDS: Final = {"BUILD_LIST": list, "BUILD_TUPLE": tuple, "BUILD_MAP": dict}

_LIST_TO_TUPLE: Final = "CALL_INTRINSIC_1", 6
"""The instruction that finishes a tuple whose elements were collected in a list."""


type _Instruction = tuple[int, str, int]
"""Offset, operation and argument. A plain tuple, since a large module has very many."""


def instructions(code: CodeType, start: int = 0) -> Iterator[_Instruction]:
    """Decodes the code from that offset on. (`dis` is slow to import, and always decodes all of it.)"""
    raw = code.co_code
    argument = 0
    for offset in range(start, len(raw), UNIT):
        operation = opname[raw[offset]]
        if operation == "EXTENDED_ARG":
            argument = (argument | raw[offset + 1]) << 8
        elif operation != "CACHE":
            yield offset, operation, argument | raw[offset + 1]
            argument = 0


def _next_significant(code: CodeType, offset: int, *, skipping: tuple[str, ...] = ()) -> _Instruction:
    """The first instruction after `offset` that is not in `_SKIPPED`, and has none of the prefixes in `skipping`."""
    for instruction in instructions(code, offset + UNIT):
        _, operation, _ = instruction
        if operation not in _SKIPPED and not operation.startswith(skipping):
            return instruction
    return len(code.co_code), _NO_OPERATION, 0


def jump_target(code: CodeType, offset: int, operation: str, argument: int) -> int:
    """The offset to which the instruction at `offset` jumps."""
    following = offset + UNIT
    while following < len(code.co_code) and operation_at(code, following) == "CACHE":
        following += UNIT  # the distance counts from the end of the jump's caches
    if "JUMP_BACKWARD" in operation:
        return following - UNIT * argument
    return following + UNIT * argument


def depth_change(operation: str, argument: int, *, jump: bool = False) -> int:
    """How many values an instruction adds to the stack, if it jumps or if it does not."""
    number = opmap[operation]
    if number < HAVE_ARGUMENT:
        return stack_effect(number)
    return stack_effect(number, argument, jump=jump)


class Layer(NamedTuple):
    """A list, tuple or dict around the object that we follow, with the number of elements before and after it.

    A number is None if the bytecode does not show it, as in a comprehension or beside `*others`.
    """

    kind: type
    before: int | None = None
    after: int | None = None


type _Layers = tuple[Layer, ...]
"""A value that contains the object, from the innermost collection to the outermost. The object itself is `()`."""


class StoreInstruction(NamedTuple):
    """An instruction that assigns or yields a call's result, or a collection around it."""

    offset: int
    target: str
    """The variable. It is empty if a generator yields the value."""
    is_global: bool
    """Whether the name is declared `global`."""
    layers: _Layers
    """The collections around the object in the value that is stored. Empty if it is the object itself."""


def store_after(code: CodeType, call: int) -> StoreInstruction | None:
    """The first instruction that assigns the call's result to a variable of a module or class; None if none does.

    It need not follow the call directly, as in `a, b = Lock(), Lock()`.
    """
    if not 0 <= call < len(code.co_code):
        return None
    if not operation_at(code, call).startswith("CALL"):
        return None  # C code has called the constructor, as a `defaultdict` or an iterator does
    return next((store for store in stores_after(code, call) if store.target and not store.layers), None)


def stores_after(
    code: CodeType, start: int, layers: _Layers = (), variables: Container[str] = ()
) -> Iterator[StoreInstruction]:
    """Follows the result of the instruction at `start`, and yields each instruction at which it arrives.

    The function simulates the interpreter's stack. A slot holds the layers around the object, or None for any other
    value. In `a, b = [Lock()], None`, for example, the slot of the lock is `()` after the call, and `(Layer(list, 0,
    0),)` after BUILD_LIST. SWAP brings it to the top again, where STORE_NAME takes it. The simulation ends when no
    slot contains the object.

    Args:
        code: the code that runs.
        start: the offset of the instruction that leaves the object on top of the stack.
        layers: the collections that are around the object already.
        variables: the module's variables, which may hide the built-in `list`, `tuple`, `dict` and `frozendict`.

    """
    stack: list[_Layers | None] = [*[None] * code.co_stacksize, layers]
    for offset, operation, argument, effect in _path(code, start):
        if operation == "SWAP":
            stack[-1], stack[-argument] = stack[-argument], stack[-1]
            continue
        if operation == "COPY":
            stack.append(stack[-argument])
            continue
        count = _operand_count(operation, effect)
        operands = [stack.pop() for _ in range(count)]  # from the top down
        stack += [None] * (count + effect)
        value = next((operand for operand in operands if operand is not None), None)
        if operation.startswith(("LIST_", "MAP_ADD", "DICT_")):  # the argument says how deep the collection lies
            stack[-argument] = _added(stack[-argument], value, operation, is_in_loop=argument > 1)
        elif value is None:
            continue
        elif operation in _STORES:
            target = "" if operation == "YIELD_VALUE" else code.co_names[argument]
            yield StoreInstruction(offset, target, operation == "STORE_GLOBAL", value)
        elif operation in _BUILDS:
            after = operands.index(value)
            stack[-1] = *value, Layer(_BUILDS[operation], count - 1 - after, after)
        elif (operation, argument) == _LIST_TO_TUPLE:
            stack[-1] = *value[:-1], value[-1]._replace(kind=tuple)
        elif operation.startswith("UNPACK_") and value:
            _unpack(stack, value, argument, has_star=operation == "UNPACK_EX")
        elif operation.startswith("CALL") and (callee := called_name(code, offset)) and callee not in variables:
            stack[-1] = _converted(value, callee)
        if stack.count(None) == len(stack):
            return


def _path(code: CodeType, start: int) -> Iterator[tuple[int, str, int, int]]:
    """Yields the instructions of one way through the code after `start`, each with its effect on the stack.

    One way is enough, because all branches of an expression leave the values below them as they were.
    """
    jumps: set[int] = set()
    upcoming = instructions(code, start + UNIT)
    while (instruction := next(upcoming, None)) is not None:
        offset, operation, argument = instruction
        is_jump = operation.startswith(_JUMPS_TAKEN)
        if offset in jumps or (operation.startswith(TERMINATORS) and not is_jump):
            return
        yield offset, operation, argument, depth_change(operation, argument, jump=is_jump)
        if is_jump:
            jumps.add(offset)
            upcoming = instructions(code, jump_target(code, offset, operation, argument))


def _operand_count(operation: str, effect: int) -> int:
    """Returns how many values an instruction with that net effect takes from the stack."""
    if not operation.startswith(_ORDINARY):
        if operation.startswith(_WITHOUT_OPERAND) or (operation.startswith("BUILD_") and effect > 0):
            return 0
        if operation.startswith(_WITHOUT_RESULT):
            return -effect
    return max(1, 1 - effect)


def _added(collection: _Layers | None, value: _Layers | None, operation: str, *, is_in_loop: bool) -> _Layers | None:
    """Returns a list or dict after a comprehension or display has added `value` to it, or the elements of `value`."""
    is_last_element = operation == "LIST_APPEND" and not is_in_loop
    if collection:
        *inner, outer = collection
        after = outer.after + 1 if is_last_element and outer.after is not None else None
        return *inner, outer._replace(after=after)
    if value is None:
        return None
    kind = list if operation.startswith("LIST_") else dict
    if operation in {"LIST_APPEND", "MAP_ADD"}:
        return *value, Layer(kind, after=0 if is_last_element else None)
    if value and (value[-1].kind is dict) == (kind is dict):  # `[*a_dict]` would have only the keys
        return *value[:-1], Layer(kind)
    return None


def _unpack(stack: list[_Layers | None], value: _Layers, argument: int, *, has_star: bool) -> None:
    """Puts the element of `value` that contains the object into its slot. The first target's slot is on top."""
    inner, (kind, before, after) = value[:-1], value[-1]
    # The argument of UNPACK_EX counts the targets before the starred one in its low byte, and those after it above.
    from_end, from_start = divmod(argument, 256) if has_star else (argument, argument)
    targets = from_start + 1 + from_end if has_star else argument
    if kind is dict:
        return
    if before is not None and before < from_start:
        stack[-1 - before] = inner
    elif after is not None and after < from_end:
        stack[after - targets] = inner
    elif has_star and before is not None and after is not None:
        stack[-1 - from_start] = *inner, Layer(list)


def _converted(argument: _Layers, callee: str) -> _Layers | None:
    """Returns the result of a call such as `tuple(locks)` or `dict(a=Lock())`; None for any other call."""
    kinds = [layer.kind for layer in argument]
    if callee in {"list", "tuple"} and kinds[-1:] in ([list], [tuple]):
        return *argument[:-1], Layer(list if callee == "list" else tuple)
    if callee in {"dict", "frozendict"} and kinds in ([], [dict], [tuple, list]):  # a keyword, a dict, or pairs
        return (Layer(dict),)
    return None


def attribute_store_after(code: CodeType, call: int) -> str | None:
    """The attribute to which the call's result is assigned, such as "lock" for `self.worker.lock = Lock()`."""
    _, operation, argument = _next_significant(code, call, skipping=("LOAD",))
    if operation != "STORE_ATTR":
        return None
    return code.co_names[argument]


def is_stored_under_key(code: CodeType, call: int) -> bool:
    """Whether the result goes into a table: `locks[key] = Lock()`, or `lock = locks[key] = Lock()`."""
    _, operation, _ = _next_significant(code, call, skipping=("LOAD", "STORE_FAST"))
    return operation == "STORE_SUBSCR"


def instruction_at(code: CodeType, offset: int) -> int:
    """The offset at which an instruction begins, given an `f_lasti`, which may point into the caches behind it."""
    while offset > 0 and operation_at(code, offset) == "CACHE":
        offset -= UNIT
    return offset


def operation_at(code: CodeType, offset: int) -> str:
    """The name of the instruction at that offset."""
    return opname[code.co_code[offset]]


def operation_after(code: CodeType, call: int) -> str:
    """The operation that follows the call, apart from those in `_SKIPPED`."""
    _, operation, _ = _next_significant(code, call)
    return operation


def cache_last_code[T](read: Callable[[CodeType], Iterator[T]]) -> Callable[[CodeType], list[T]]:
    """Makes a generator function return a list, which is cached for the last code object.

    `functools.cache` would hash the whole code at each call.
    """
    last: tuple[CodeType | None, list[T]] = None, []  # one tuple, so that threads replace both at once

    def cached(code: CodeType) -> list[T]:
        nonlocal last
        last_code, result = last
        if last_code is not code:
            result = list(read(code))
            last = code, result
        return result

    return cached


@cache_last_code
def source_starts(code: CodeType) -> Iterator[tuple[int | None, int | None]]:
    """For each unit, the line and column at which its source text begins."""
    for line, _, column, _ in code.co_positions():
        yield line, column


def called_name(code: CodeType, call: int) -> str | None:
    """The name under which the callable of the call at offset `call` was looked up, where it is a plain name."""
    starts = source_starts(code)
    unit = call // UNIT
    if not 0 <= unit < len(starts):
        return None
    line, column = starts[unit]
    if column is None:
        return None  # compiled without columns: -X no_debug_ranges
    # The callable is the last thing loaded at the line and column where the call's source text begins, apart from
    # constants: the names of the call's keywords are one.
    for earlier in range(unit - 1, -1, -1):
        operation = operation_at(code, UNIT * earlier)
        if starts[earlier] == (line, column) and operation.startswith(("LOAD", "CALL")) and operation != "LOAD_CONST":
            return _loaded_name(code, UNIT * earlier)
    return None


def _loaded_name(code: CodeType, offset: int) -> str | None:
    """The variable that the instruction at `offset` loads; None unless it belongs to a module or class."""
    while offset > 0 and operation_at(code, offset - UNIT) == "EXTENDED_ARG":  # these hold the argument's high bytes
        offset -= UNIT
    _, operation, argument = next(instructions(code, offset))
    if operation == "LOAD_NAME":
        return code.co_names[argument]
    if operation == "LOAD_GLOBAL":  # its lowest bit says whether it pushes a null first
        return code.co_names[argument >> 1]
    return None


# --- finding loops, by following jumps and exception handlers

# The exception table has four numbers for each entry, and each number takes one or more bytes.
_HANDLER_FIELDS: Final = 4
_VARINT_BITS: Final = 6
_VARINT_MASK: Final = 0x3F
_VARINT_CONTINUES: Final = 0x40


class _Jump(NamedTuple):
    """An instruction after which control may not reach the next one: a jump, a return or a raise."""

    position: int
    target: int | None
    """The offset that it jumps to; None for a return or a raise."""
    is_terminator: bool
    """Whether control never falls through to the next instruction."""


class _Handler(NamedTuple):
    """An entry of the exception table: an exception at an offset from `start` up to `stop` leads to `target`."""

    start: int
    stop: int
    target: int


def inside_loop(code: CodeType, offset: int) -> bool:
    """Whether some path leads from the instruction at `offset` back to it.

    A backward jump over it does not prove that: the compiler moves cold code, such as the clean-up of a
    `with` and the handlers of a `try`, to the end, from where it jumps back.
    """
    jumps = _jumps(code)
    # Every loop has a backward jump over its body, so most code needs no search.
    if not any(jump.target <= offset < jump.position for jump in jumps if jump.target is not None):
        return False
    handlers = _handlers(code)
    positions = [jump.position for jump in jumps]
    visited: set[int] = set()
    to_visit = [offset + UNIT]
    while to_visit:
        begin = to_visit.pop()
        if begin in visited:
            continue
        visited.add(begin)
        # From here control falls through up to the first terminator.
        end = len(code.co_code)
        for jump in jumps[bisect_left(positions, begin) :]:
            if jump.target is not None:
                to_visit.append(jump.target)
            if jump.is_terminator:
                end = jump.position + UNIT
                break
        if begin <= offset < end:
            return True
        to_visit.extend(handler.target for handler in handlers if handler.start < end and begin < handler.stop)
    return False


@cache_last_code
def _jumps(code: CodeType) -> Iterator[_Jump]:
    for offset, operation, argument in instructions(code):
        is_terminator = operation.startswith(TERMINATORS)
        if operation in JUMPS:
            yield _Jump(offset, jump_target(code, offset, operation, argument), is_terminator)
        elif is_terminator:
            yield _Jump(offset, target=None, is_terminator=True)


@cache_last_code
def _handlers(code: CodeType) -> Iterator[_Handler]:
    for start, length, target, _depth in batched(_varints(code.co_exceptiontable), _HANDLER_FIELDS, strict=True):
        yield _Handler(UNIT * start, UNIT * (start + length), UNIT * target)


def _varints(table: bytes) -> Iterator[int]:
    """Decodes big-endian numbers of variable length."""
    number = 0
    for byte in table:
        number = (number << _VARINT_BITS) | (byte & _VARINT_MASK)
        if not byte & _VARINT_CONTINUES:
            yield number
            number = 0
