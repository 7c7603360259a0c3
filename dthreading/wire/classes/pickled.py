# SPDX-License-Identifier: Apache-2.0
"""Pickles that refer to a replicated class's own classes and functions by name, which each side resolves in its own
way.

Workers write them, and load those that workers have written. Nothing that a client has sent is loaded as a pickle.

Stored data names this module, so it cannot be renamed.
"""

from __future__ import annotations

import io
import pickle
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, Final

from dthreading.wire.classes.instance_parts import begun, decompose, filled, needs_decomposing
from dthreading.wire.raised import reduced

__all__ = ["PROTOCOL", "Pickler", "known", "loads"]

PROTOCOL: Final = 5


def known(name: str) -> Any:
    """A placeholder in pickles, also stored ones, which `loads` replaces with its `find`."""
    raise pickle.UnpicklingError(f"{name} is known to a replicated class alone")


class Pickler(pickle.Pickler):
    """A pickler that can be reused.

    Args:
        names: the objects that are pickled by name, by their ids.

    """

    def __init__(self, names: Mapping[int, str]) -> None:
        self.buffer = io.BytesIO()
        self.names = names
        self.kinds: dict[type, bool] = {}
        """For each class met so far, whether its instances go through `instance_parts`."""
        super().__init__(self.buffer, PROTOCOL)

    def dumps(self, value: Any) -> bytes:
        """As `pickle.dumps`."""
        try:
            self.dump(value)
            return self.buffer.getvalue()
        finally:
            self.forget()

    def forget(self) -> None:
        """Resets the memo and the buffer for the next pickle."""
        self.memo = {}  # a new one, since a cleared memo keeps its size
        self.buffer.seek(0)
        self.buffer.truncate()

    def reducer_override(self, value: Any) -> Any:
        """See `pickle`."""
        name = self.names.get(id(value))
        if name is not None:
            return known, (name,)
        return reduced(value, with_context=False) if isinstance(value, BaseException) else self.reduce(value)

    def reduce(self, value: Any) -> Any:
        """Reduces any other value. A defaultdict loses a factory function, which the other side would not know."""
        if isinstance(value, defaultdict) and not isinstance(value.default_factory, type):
            return defaultdict, (), None, None, iter(value.items())
        return self.instance(value)

    def instance(self, value: Any) -> Any:
        """Reduces what may be an instance of a user's class."""
        kind = type(value)
        if kind not in self.kinds:
            self.kinds[kind] = needs_decomposing(kind, self.names)
        return (begun, *decompose(value), None, None, filled) if self.kinds[kind] else NotImplemented


class Unpickler(pickle.Unpickler):
    """The inverse."""

    find: Callable[[str], Any]

    def find_class(self, module: str, name: str) -> Any:
        return self.find if name == "known" and module == __name__ else super().find_class(module, name)


def loads(data: bytes, find: Callable[[str], Any]) -> Any:
    """Returns the first pickle in `data`. Any that follow share its memo and complete its objects, so they are loaded
    too.
    """
    unpickler = Unpickler(file := io.BytesIO(data))
    unpickler.find = find
    value = unpickler.load()
    while file.tell() < len(data):
        unpickler.load()
    return value
