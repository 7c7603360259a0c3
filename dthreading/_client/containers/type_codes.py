# SPDX-License-Identifier: Apache-2.0
"""The type codes that Value and Array take, as those of `multiprocessing` do, and the values that each code allows."""

import operator
from typing import Any, Final

__all__ = ["ARRAY_CODES", "NUMBER_CODES", "ZEROS", "code_of", "convert"]

_INT_CODES: Final = frozenset("bBhHiIlLqQ")
_FLOAT_CODES: Final = frozenset("fdg")

NUMBER_CODES: Final = _INT_CODES | _FLOAT_CODES

ARRAY_CODES: Final = NUMBER_CODES - {"g"}
"""The codes of the numbers that `array` supports. It lacks the long double of `ctypes`."""

ZEROS: Final[dict[str, Any]] = {
    **dict.fromkeys(_INT_CODES, 0),
    **dict.fromkeys(_FLOAT_CODES, 0.0),
    "c": b"\0",
    "u": "\0",
    "w": "\0",
    "?": False,
}
"""For every type code, the value of a variable that was given none."""


def code_of(kind: object) -> str | None:
    """The type code for a code of `array` or a simple type of `ctypes`; None for anything else."""
    code = kind
    if isinstance(kind, type):
        code = getattr(kind, "_type_", None)
    if isinstance(code, str) and code in ZEROS:
        return code
    return None


def convert(code: str, value: Any) -> object:
    """Returns the value as a variable of that type code holds it. `code` must be a key of `ZEROS`.

    A number is not limited to the range or the precision of the C type.
    """
    if code in _FLOAT_CODES:
        if not hasattr(value, "__float__"):
            raise TypeError(f"must be a real number, not {type(value).__name__}")
        return float(value)
    if code in _INT_CODES:
        return int(operator.index(value))
    if code == "?":
        return bool(value)
    if code == "c":
        return _as_byte(value)
    return _check_character(value, str)  # "u" or "w"


def _as_byte(value: object) -> object:
    """Converts what `ctypes.c_char` takes to bytes of length 1."""
    if isinstance(value, int):
        value = bytes([value])
    elif isinstance(value, bytearray):
        value = bytes(value)
    return _check_character(value, bytes)


def _check_character(value: object, kind: type[str | bytes]) -> object:
    """Returns `value` if it is one character of that type, and raises TypeError otherwise."""
    if not isinstance(value, kind) or len(value) != 1:
        raise TypeError(f"must be one character as {kind.__name__}, not {value!r}")
    return value
