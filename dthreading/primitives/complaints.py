# SPDX-License-Identifier: Apache-2.0
"""What is said of an object that no other process shares by name: nothing, a warning or an error, as the user wants.

Warning filters name this module, so it cannot be renamed.
"""

import os
import warnings
from typing import Any, Final, NamedTuple

from dthreading.config import NAMING_VARIABLE
from dthreading.errors import AmbiguousName

__all__ = ["Complaint", "PrivateNameWarning", "told"]


class PrivateNameWarning(UserWarning):
    """An unnamed object was made where each evaluation makes a new one, so no other process shares it by name."""


class Complaint(NamedTuple):
    """That an object is private, and where it was made."""

    message: str
    filename: str
    line: int
    module: str
    registry: dict[Any, Any]
    call: tuple[int, int]

    def utter(self) -> None:
        """Warns or, in strict mode, raises. The interpreter's own register of warnings says it once per call site."""
        if os.environ.get(NAMING_VARIABLE) == "strict":
            raise AmbiguousName(f"{self.filename}:{self.line}: {self.message}")
        warnings.warn_explicit(
            self.message, PrivateNameWarning, self.filename, self.line, module=self.module, registry=self.registry
        )
        told.add(self.call)


told: Final[set[tuple[int, int]]] = set()
"""The calls whose objects were complained of, by the id of their code: once is enough."""
