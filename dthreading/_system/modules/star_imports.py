# SPDX-License-Identifier: Apache-2.0
"""What `from dthreading import ...` gets, where that differs from reading an attribute of the module."""

import opcode
from types import FrameType
from typing import Final

__all__ = ["missing_name_error", "names_for"]

_COMMON_NAMES: Final = frozenset(
    {"Array", "Busy", "Dict", "List", "Manager", "Namespace", "Set", "TemporaryName", "Value"}
)
"""The exported names that programs had in use before dthreading exported them."""

_STAR_IMPORT: Final = "IMPORT_STAR", "CALL_INTRINSIC_1"
"""The instruction that reads `__all__`, before Python 3.12 and from then on."""


def names_for(reader: FrameType, names: list[str]) -> list[str]:
    """The `__all__` for that frame. A star import does not replace a common name such as `typing.List`."""
    if _instruction(reader) not in _STAR_IMPORT:
        return names
    bound = reader.f_locals
    taken = {name for name in _COMMON_NAMES if name in bound and not _is_ours(bound[name])}
    return [name for name in names if name not in taken]


def missing_name_error(reader: FrameType) -> type[Exception]:
    """The error whose message reaches that frame: `from ... import` replaces the message of an AttributeError."""
    return ImportError if _instruction(reader) == "IMPORT_FROM" else AttributeError


def _instruction(frame: FrameType) -> str:
    return opcode.opname[frame.f_code.co_code[frame.f_lasti]]


def _is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] == "dthreading"
