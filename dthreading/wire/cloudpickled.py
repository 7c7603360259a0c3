# SPDX-License-Identifier: Apache-2.0
"""A script's classes, functions and sentinels in the workers of Ray, Dask, Spark and joblib.

Such a worker does not run the script. It has *copies*, made by cloudpickle, of the functions that it runs and of the
globals that they use, and no module holds these. Items still name what they need, so the name is looked up among the
copies: in the globals of the functions on the stack, and among the classes that cloudpickle has made. For a worker that
has no copy, the sender adds a *definition* to the item, which is its own cloudpickle of the class or function.

Nothing here imports cloudpickle: a process that has not loaded it neither writes nor reads definitions.
"""

from __future__ import annotations

import functools
import io
import pickle
import sys
import weakref
from collections.abc import Iterator, Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.main_module import MainModule
from dthreading._system.modules.module_names import module_name, readable

__all__ = [
    "define",
    "definition_of",
    "find_copy",
    "find_sentinel",
    "is_copy",
    "is_loaded",
    "name_of_sentinel",
    "script_of",
]

_PACKAGES: Final = ("ray.cloudpickle", "pyspark.cloudpickle", "joblib.externals.cloudpickle", "cloudpickle")
"""cloudpickle itself, and the frameworks' own editions of it."""

DEFINITION_BYTES_MAX: Final = 64 * 1024
"""A longer definition is left out, since every item carries it. It would be a class whose methods use large globals."""

DEFINED_MAX: Final = 256
"""How many loaded definitions are cached, so that a stream of items loads each of its classes once."""

_definitions: Final[weakref.WeakKeyDictionary[type, bytes]] = weakref.WeakKeyDictionary()
"""By class, the definition that was made for its first item."""

_defined: Final[weakref.WeakKeyDictionary[Any, MainModule]] = weakref.WeakKeyDictionary()
"""The copies that were made from definitions, and the script of each."""


def _editions() -> list[ModuleType]:
    return [module for name in _PACKAGES if (module := sys.modules.get(name)) and hasattr(module, "CloudPickler")]


def is_loaded() -> bool:
    """Whether this process has imported cloudpickle."""
    return bool(_editions())


# --- copies


def _script_in(names: Mapping[str, Any]) -> MainModule | None:
    """The script, if these are the globals of a copied function. Those of a real module have a loader."""
    if names.get("__name__") != "__main__" or "__loader__" in names:
        return None
    name, package = module_name(dict(names)) or "__main__", names.get("__package__")
    file = str(names.get("__file__") or "")
    return MainModule(f"{package}.{name}" if package else name, "" if file.startswith("<") else readable(file))


def _frames() -> Iterator[tuple[FrameType, MainModule | None]]:
    """The calling thread's frames, the innermost first, each with its script if it runs a copied function."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - `inspect` is slow to import
    while frame is not None:
        yield frame, _script_in(frame.f_globals)
        frame = frame.f_back


def _lookup(names: Mapping[str, Any], dotted: str) -> Any:
    first, *rest = dotted.split(".")
    return functools.reduce(lambda owner, name: getattr(owner, name, None), rest, names.get(first))


def _tracked() -> list[type]:
    """The classes that cloudpickle has sent or made in this process, the oldest first."""
    modules = [sys.modules.get(f"{edition.__name__}.cloudpickle") for edition in _editions()]
    tables = [getattr(module, "_DYNAMIC_CLASS_TRACKER_BY_ID", None) for module in modules]
    return [cls for table in tables if table for ref in table.valuerefs() if (cls := ref()) is not None]


def is_copy(value: type | FunctionType) -> bool:
    """Whether it is a copy of a class or function that a script has under its qualified name."""
    if value.__module__ != "__main__" or "<" in value.__qualname__:
        return False
    if isinstance(value, FunctionType):
        return _script_in(value.__globals__) is not None
    is_own = _lookup(getattr(sys.modules.get("__main__"), "__dict__", {}), value.__qualname__) is value
    return not is_own and any(cls is value for cls in _tracked())


def _script_of_code(value: type | FunctionType) -> MainModule | None:
    """The script that its functions come from; None for a class that has none."""
    members = [value] if isinstance(value, FunctionType) else list(vars(value).values())
    scripts = (_script_in(member.__globals__) for member in members if type(member) is FunctionType)
    return next(filter(None, scripts), None)


def script_of(copy: type | FunctionType) -> MainModule | None:
    """The script that a copy comes from, if that can be told."""
    return _defined.get(copy) or _script_of_code(copy) or next((script for _, script in _frames() if script), None)


def find_copy(script: MainModule, name: str, *, anywhere: bool) -> Any:
    """The copy of a script's class or function that the running code uses; None if there is none.

    Args:
        script: defines it.
        name: its qualified name.
        anywhere: whether to accept the newest class of that name that the framework has sent to this process.

    """
    for frame, origin in _frames():
        if origin and origin.name == script.name and (found := _lookup(frame.f_globals, name)) is not None:
            return found
    for cls in reversed(_tracked()) if anywhere else ():
        is_named = cls.__qualname__ == name and cls not in _defined
        if is_named and is_copy(cls) and (_script_of_code(cls) or script).name == script.name:
            return cls
    return None


# --- sentinels


def name_of_sentinel(sentinel: object) -> tuple[MainModule, str] | None:
    """The script and the name there, if `sentinel` is a copy that the running code uses."""
    for frame, script in _frames():
        for name, value in list(frame.f_globals.items()) if script else ():
            assert script is not None
            if value is sentinel:
                return script, name
            if isinstance(value, type) and value.__module__ == "__main__":
                for attribute, inner in list(vars(value).items()):
                    if inner is sentinel:
                        return script, f"{name}.{attribute}"
    return None


def find_sentinel(defined_in: str, name: str, original: object) -> object:
    """The object that the running code knows as that sentinel: its copy, or else `original`.

    Args:
        defined_in: the module or script that makes it.
        name: its name there.
        original: its value there; None if that is not loaded here.

    Raises:
        TypeError: the running code may know it as a copy under another name, which would compare unequal.

    """
    is_doubtful = False
    for frame, script in _frames():
        held = _lookup(frame.f_globals, name) if script or original is not None else None
        if held is not None and held is original:
            break
        if script is None:
            continue
        is_scripts_own = script.name == defined_in
        if type(held) is object and (is_scripts_own or original is not None):
            return held
        if is_scripts_own:
            is_doubtful = True
        elif original is not None and name.rpartition(".")[2] not in frame.f_code.co_names:
            values = (*frame.f_globals.values(), *frame.f_locals.values())
            is_doubtful |= any(type(value) is object and value is not original for value in values)
    if is_doubtful:
        raise TypeError(
            f"the item is the object() that its sender knows as {defined_in}.{name}, and this worker, which got its"
            f" code through cloudpickle, could not recognise it. Use the global {name} in the worker's function, not an"
            " argument or another name; or send None, a string or an Enum member"
        )
    return original


# --- definitions


class _BoundedBuffer(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > DEFINITION_BYTES_MAX:
            raise pickle.PicklingError("longer than DEFINITION_BYTES_MAX")
        return super().write(data)


def definition_of(value: type | FunctionType) -> bytes:
    """What `define` makes a copy of; empty if there can be none. Requires that cloudpickle `is_loaded`."""
    if not isinstance(value, type):
        return _definition(value)  # not cached: the globals that a function uses are as much data as its arguments
    if value not in _definitions:
        _definitions[value] = _definition(value)
    return _definitions[value]


def _definition(value: object) -> bytes:
    with loading():
        import zlib  # noqa: PLC0415 - few items have definitions

    class Pickler(_editions()[0].CloudPickler):  # type: ignore[misc]
        def reducer_override(self, item: object) -> Any:
            # A copy of a sentinel would equal nothing, and pickling a private lock or queue would share it.
            if type(item) is object or any(cls.__module__.startswith("dthreading.") for cls in type(item).__mro__):
                raise pickle.PicklingError("it cannot be copied")
            return super().reducer_override(item)

    buffer = _BoundedBuffer()
    try:
        Pickler(buffer).dump(value)
    except Exception:  # noqa: BLE001 - the item does without it, as if cloudpickle were not loaded
        return b""
    return _python() + zlib.compress(buffer.getvalue())


def _python() -> bytes:
    """The prefix of a definition. It holds bytecode, which may crash another version of Python."""
    return f"{sys.implementation.cache_tag}:".encode()


def define(script: MainModule, definition: bytes) -> Any:
    """The copy that a definition describes; None if it is empty, or was made by another version of Python."""
    if not definition.startswith(_python()):
        return None
    copy = _load(definition)
    _defined[copy] = script
    return copy


@functools.lru_cache(maxsize=DEFINED_MAX)
def _load(definition: bytes) -> Any:
    with loading():
        import zlib  # noqa: PLC0415 - few items have definitions

    return pickle.loads(zlib.decompress(definition.removeprefix(_python())))  # noqa: S301 - part of a client's item
