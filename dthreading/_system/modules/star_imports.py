# SPDX-License-Identifier: Apache-2.0
"""`from dthreading import *` does not replace a name such as `typing.List`, which `from threading import *` leaves."""

import opcode
from types import FrameType
from typing import Final

__all__ = ["names_for"]

_COMMON_NAMES: Final = frozenset(
    {"Array", "Busy", "Dict", "List", "Manager", "Namespace", "Set", "TemporaryName", "Value"}
)
"""The exported names that programs had in use before dthreading exported them."""

_STAR_IMPORT: Final = "IMPORT_STAR", "CALL_INTRINSIC_1"
"""The instruction that reads `__all__`, before Python 3.12 and from then on."""


def names_for(reader: FrameType, names: list[str]) -> list[str]:
    """The `__all__` for that frame. A star import is not given the common names that it has from elsewhere."""
    if opcode.opname[reader.f_code.co_code[reader.f_lasti]] not in _STAR_IMPORT:
        return names
    bound = reader.f_locals
    taken = {name for name in _COMMON_NAMES if name in bound and not _is_ours(bound[name])}
    return [name for name in names if name not in taken]


def _is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] == "dthreading"
