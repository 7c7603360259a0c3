# SPDX-License-Identifier: Apache-2.0
"""Generates, from a message class, the function that type-checks an unpacked frame and builds the message.

A check that walks a table of types costs ten times as much as unpacking the frame, and every process checks each
message that passes. So straight-line Python is generated from each class's annotations (as dataclasses and attrs do),
and compiled when the first message of that class comes, not at import. The tests compare it with a plain, slow form of
the same rules, and benchmarks/cost/cpu_per_call.py measures it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, ForwardRef, cast, get_args, get_origin, get_type_hints

from dthreading.errors import ProtocolError
from dthreading.wire import limits

__all__ = ["compiled"]

_EXACT: Final = frozenset({int, str, bytes, bool, float})
_SCALARS: Final = frozenset({*_EXACT, type(None)})


def compiled(cls: type, *, natural: bool = False) -> Callable[[tuple[Any, ...]], Any]:
    """The function that takes a frame's whole array, its tag included, and returns a message of `cls`.

    It raises ProtocolError for an invalid array. `natural`: all its ints must be 0 to 2**63 - 1.
    """
    text, names = _generate(cls, natural)
    # Not by `compile`, whose first call in a process makes all classes of `ast`: that takes longer than all of this.
    exec(text, names)  # noqa: S102 - generated from our own classes
    accept = names["accept"]
    accept.__code__ = accept.__code__.replace(co_filename=f"<check of {cls.__name__}>")
    return cast("Callable[[tuple[Any, ...]], Any]", accept)


def _generate(cls: type, natural: bool) -> tuple[str, dict[str, Any]]:
    """The source of the check, and its globals."""
    writer = _Writer(natural)
    arity = len(cls.__annotations__)
    writer.line(1, f"if len(fields) != {arity + 1}:")
    writer.line(2, f"raise ProtocolError('{cls.__name__} has {arity} fields')")
    made = writer.message(cls, "fields", 1, tagged=True)
    writer.line(1, f"return {made}")
    return "\n".join(["def accept(fields):", *writer.lines, ""]), writer.names


def _hints(cls: type) -> list[Any]:
    """The types of its fields. `get_type_hints` is slow, so it is used only for annotations that are strings."""
    hints = list(cls.__annotations__.values())
    return list(get_type_hints(cls).values()) if any(isinstance(hint, str | ForwardRef) for hint in hints) else hints


class _Writer:
    """Generates a check. Each method emits the lines for one value, and returns the expression for the
    checked value.
    """

    def __init__(self, natural: bool) -> None:
        self.lines: list[str] = []
        self._natural = natural
        self.names: dict[str, Any] = {
            "ProtocolError": ProtocolError,
            "SCALARS": _SCALARS,
            "check_plain": _check_plain,
            "make": tuple.__new__,
        }
        self._variables = 0

    def line(self, depth: int, text: str) -> None:
        self.lines.append("    " * depth + text)

    def _variable(self) -> str:
        self._variables += 1
        return f"v{self._variables}"

    def value(self, hint: Any, name: str, depth: int, owner: str = "") -> str:
        """Any value. `owner`: the message whose field it is, for the error."""
        if hint in _EXACT:
            self.line(depth, f"if type({name}) is not {hint.__name__}:")
            text = f"{owner}{{type({name}).__name__}} where {hint.__name__} belongs"
            self.line(depth + 1, f"raise ProtocolError(f'{text}')")
            if hint is int and not owner:  # a message's own ints are checked together
                self._range([name], "an int", depth)
            return name
        if hint is Any:
            self.line(depth, f"if type({name}) not in SCALARS:")
            self.line(depth + 1, f"check_plain({name}, {limits.NESTING_MAX})")
            return name
        if get_origin(hint) is not tuple:
            assert isinstance(hint, type), hint
            assert issubclass(hint, tuple), hint
            arity = len(hint.__annotations__)
            self._array(name, arity, f"{hint.__name__} has {arity} fields", depth)
            return self.message(hint, name, depth, tagged=False)
        inner = get_args(hint)
        if len(inner) == 2 and inner[1] is Ellipsis:
            return self._many(inner[0], name, depth)
        self._array(name, len(inner), f"not an array of {len(inner)}", depth)
        return self._row(inner, name, depth)

    def message(self, cls: type, name: str, depth: int, *, tagged: bool) -> str:
        """The fields of a message that is known to be an array of the right length. `tagged`: a tag comes first."""
        self.names[cls.__name__] = cls
        hints = _hints(cls)
        variables = [self._variable() for _ in hints]
        if variables:
            self.line(depth, f"{', '.join(['_'] * tagged + variables)}, = {name}")
        made = dict(zip(variables, variables, strict=True))
        owner = f"{cls.__name__}: "
        pairs = list(zip(variables, hints, strict=True))
        # Scalars first: they best reveal a message that does not match its tag.
        for variable, hint in pairs:
            if hint in _EXACT:
                self.value(hint, variable, depth, owner)
        self._range([variable for variable, hint in pairs if hint is int], f"{owner}an int", depth)
        for variable, hint in pairs:
            if hint not in _EXACT:
                made[variable] = self.value(hint, variable, depth, owner)
        # Not `cls(...)`: that is a Python function which does the same.
        if list(made.values()) != variables:
            return f"make({cls.__name__}, ({''.join(f'{value}, ' for value in made.values())}))"
        return f"make({cls.__name__}, {name}{'[1:]' if tagged else ''})"

    def _range(self, names: list[str], what: str, depth: int) -> None:
        if self._natural and names:
            # One test for all: OR keeps the sign of a negative int, and the high bit of a large one.
            self.line(depth, f"if ({' | '.join(names)}) >> 63:")
            self.line(depth + 1, f"raise ProtocolError('{what} that is not from 0 to 2**63 - 1')")

    def _array(self, name: str, length: int, otherwise: str, depth: int) -> None:
        self.line(depth, f"if type({name}) is not tuple or len({name}) != {length}:")
        self.line(depth + 1, f"raise ProtocolError('{otherwise}')")

    def _many(self, hint: Any, name: str, depth: int) -> str:
        """An array of any length with elements of one type."""
        self.line(depth, f"if type({name}) is not tuple:")
        self.line(depth + 1, f"raise ProtocolError(f'{{type({name}).__name__}} where an array belongs')")
        element, several = self._variable(), self._variable()
        at = len(self.lines)
        self.line(depth, f"for {element} in {name}:")
        made = self.value(hint, element, depth + 1)
        if made == element:
            return name
        self.lines.insert(at, "    " * depth + f"{several} = []")
        self.line(depth + 1, f"{several}.append({made})")
        return f"tuple({several})"

    def _row(self, hints: tuple[Any, ...], name: str, depth: int) -> str:
        """An array of fixed length with a type for each element."""
        variables = [self._variable() for _ in hints]
        self.line(depth, f"{', '.join(variables)}, = {name}")
        made = [self.value(hint, variable, depth) for variable, hint in zip(variables, hints, strict=True)]
        return name if made == variables else f"({''.join(f'{value}, ' for value in made)})"


def _check_plain(value: object, depth: int) -> None:
    """Lets only plain values through, nested a few levels: deeper ones would meet the interpreter's own recursion
    limit.
    """
    if type(value) in _SCALARS:
        return
    if depth == 0:
        raise ProtocolError(f"nested deeper than {limits.NESTING_MAX} levels")
    if type(value) is tuple:
        if not _SCALARS.issuperset(map(type, value)):
            for element in value:
                if type(element) not in _SCALARS:
                    _check_plain(element, depth - 1)
    elif type(value) is dict:
        for key, element in cast("dict[object, object]", value).items():
            _check_plain(key, 1)
            _check_plain(element, depth - 1)
    else:
        raise ProtocolError(f"{type(value).__name__} where a plain value belongs")
