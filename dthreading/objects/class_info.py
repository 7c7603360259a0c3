# SPDX-License-Identifier: Apache-2.0
"""What a process knows of a replicated class: its program, and how its arguments and answers travel."""

from __future__ import annotations

from functools import cached_property
from importlib import import_module
from typing import Any

from dthreading.errors import LimitExceeded
from dthreading.objects.bundling.bundler import RELEASED, Packed, pack
from dthreading.wire.classes.data import Data, NumPy
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX

__all__ = ["ClassInfo"]


class ClassInfo:
    """A replicated class as this process knows it."""

    def __init__(self, cls: type, version: int) -> None:
        self.cls = cls
        self.version = version
        self.registered: set[str] = set()
        """The namespaces in which this process has registered it. It does so once, or two programs with different code
        would keep replacing each other's. A notebook's cell that runs again makes a new class, which starts afresh.
        """
        self.has_asked_for_upgrade = False

    @cached_property
    def packed(self) -> Packed:
        """The program that a worker loads. Not cached while it raises because names are still undefined."""
        return pack(self.cls)

    @cached_property
    def digest(self) -> str:
        """The digest of that program."""
        return self.packed.program.digest

    @cached_property
    def data(self) -> Data:
        """How arguments and answers travel."""
        return Data(self.packed.classes, numpy=NumPy.ALL if "numpy" in self.packed.packages else NumPy.ARRAYS)

    @cached_property
    def item_data(self) -> Data:
        """How the items of a ready-made container travel, unless they need `items.wrapped`."""
        return Data(self.packed.classes)

    @cached_property
    def released_digest(self) -> str:
        """The digest that version 0.2.0 computes, which differs for some classes: see `pack`."""
        released = import_module(RELEASED)
        return pack(self.cls, {name: getattr(released, name) for name in released.__all__}).program.digest

    def described(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> tuple[Any, ...]:
        """The arguments of an attachment: class name, constructor arguments, version and digest."""
        made_of = self.data.dumps([list(arguments), named])
        if len(made_of) > BEGINNING_BYTES_MAX:
            raise LimitExceeded(
                f"the arguments of {self.cls.__name__}() take {len(made_of)} bytes, and BEGINNING_BYTES_MAX ="
                f" {BEGINNING_BYTES_MAX} are the most: give the rest with calls"
            )
        return self.packed.program.name, made_of, self.version, self.digest
