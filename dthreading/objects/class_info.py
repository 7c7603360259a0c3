# SPDX-License-Identifier: Apache-2.0
"""What a process knows of a replicated class: its program, and how its arguments and answers travel."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from dthreading.errors import LimitExceeded
from dthreading.objects.bundler import Packed, pack
from dthreading.wire.classes.data import Data
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX

__all__ = ["ClassInfo"]


class ClassInfo:
    """A replicated class as this process knows it."""

    def __init__(self, cls: type, version: int) -> None:
        self.cls = cls
        self.version = version

    @cached_property
    def packed(self) -> Packed:
        """The program that a host loads. Not cached while it raises because names are still undefined."""
        return pack(self.cls)

    @cached_property
    def digest(self) -> str:
        """The digest of that program."""
        return self.packed.program.digest

    @cached_property
    def data(self) -> Data:
        """How arguments and answers travel."""
        return Data(self.packed.classes)

    def described(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> tuple[Any, ...]:
        """The arguments of an attachment: class name, constructor arguments, version and digest."""
        made_of = self.data.dumps([list(arguments), named])
        if len(made_of) > BEGINNING_BYTES_MAX:
            raise LimitExceeded(
                f"the arguments of {self.cls.__name__}() take {len(made_of)} bytes, and BEGINNING_BYTES_MAX ="
                f" {BEGINNING_BYTES_MAX} are the most: give the rest with calls"
            )
        return self.packed.program.name, made_of, self.version, self.digest
