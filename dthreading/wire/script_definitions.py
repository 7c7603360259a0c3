# SPDX-License-Identifier: Apache-2.0
"""Sends a script's class or function along with an item, for a framework's worker that has no copy of it.

A *definition* is the sender's own cloudpickle of the class or function, compressed, after a prefix that names the
version of Python. `cloudpickled` describes such workers and their *copies*.

Nothing here imports cloudpickle: a process that has not loaded it neither writes nor reads definitions.
"""

import functools
import io
import pickle
import sys
import weakref
from types import FunctionType
from typing import Any, Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.main_module import MainModule
from dthreading.wire import cloudpickled

__all__ = ["define", "definition_of"]

DEFINITION_BYTES_MAX: Final = 64 * 1024
"""A longer definition is left out, since every item carries it. It would be a class whose methods use large globals."""

_CACHED_DEFINITIONS_MAX: Final = 256
"""How many loaded definitions are cached, so that a stream of items loads each of its classes once."""

_definition_by_class: Final[weakref.WeakKeyDictionary[type, bytes | None]] = weakref.WeakKeyDictionary()
"""By class, the definition that was made for its first item; None if the class cannot be copied."""


class _BoundedBuffer(io.BytesIO):
    """A buffer that aborts the pickling as soon as a definition gets too long."""

    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > DEFINITION_BYTES_MAX:
            raise pickle.PicklingError("longer than DEFINITION_BYTES_MAX")
        return super().write(data)


def definition_of(value: type | FunctionType) -> bytes | None:
    """Returns the definition of a class or function; None if it cannot be copied. cloudpickle must be loaded."""
    if not isinstance(value, type):
        return _dump_definition(value)  # not cached: the globals that a function uses are as much data as its arguments
    if value not in _definition_by_class:
        _definition_by_class[value] = _dump_definition(value)
    return _definition_by_class[value]


def _dump_definition(value: object) -> bytes | None:
    """Makes a definition; None if pickling fails, or takes more than DEFINITION_BYTES_MAX before compression."""
    with loading():
        import zlib  # noqa: PLC0415 - few items have definitions

    # The class is local because its base exists only once the program has imported cloudpickle.
    class Pickler(cloudpickled.loaded_packages()[0].CloudPickler):  # type: ignore[misc]
        def reducer_override(self, item: object) -> object:
            # A copy of a sentinel would equal nothing, and pickling a private lock or queue would share it.
            if type(item) is object or any(cls.__module__.startswith("dthreading.") for cls in type(item).__mro__):
                raise pickle.PicklingError("it cannot be copied")
            return super().reducer_override(item)

    buffer = _BoundedBuffer()
    try:
        Pickler(buffer).dump(value)
    except Exception:  # noqa: BLE001 - the item does without it, as if cloudpickle were not loaded
        return None
    return _version_prefix() + zlib.compress(buffer.getvalue())


def _version_prefix() -> bytes:
    """Returns the prefix that ties a definition to this version of Python, since its bytecode may crash another."""
    return f"{sys.implementation.cache_tag}:".encode()


def define(script: MainModule, definition: bytes) -> object:
    """Makes the copy that a definition describes, and records its script. None if it is for another Python version."""
    if not definition.startswith(_version_prefix()):
        return None
    copy = _load_definition(definition)
    cloudpickled.register_copy(copy, script)
    return copy


@functools.lru_cache(maxsize=_CACHED_DEFINITIONS_MAX)
def _load_definition(definition: bytes) -> object:
    with loading():
        import zlib  # noqa: PLC0415 - few items have definitions

    compressed = definition.removeprefix(_version_prefix())
    return pickle.loads(zlib.decompress(compressed))  # noqa: S301 - part of a client's item
