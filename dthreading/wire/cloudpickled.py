# SPDX-License-Identifier: Apache-2.0
"""Finds a script's classes, functions and sentinels in the workers of Ray, Dask, Spark and joblib.

Such a worker does not run the script. It has *copies*, made by cloudpickle, of the functions that it runs and of the
globals that they use, and no module holds these. Items still name what they need, so the name is looked up among the
copies: in the globals of the functions on the stack, and among the classes that cloudpickle has made. For a worker that
has no copy, the sender adds a *definition* to the item (see `pickles`).

A *sentinel* is a bare `object()`, which programs compare by identity, so the worker must get exactly its own copy.

Nothing here imports cloudpickle: a process that has not loaded it has no copies.
"""

import sys
import weakref
from collections.abc import Iterator, Mapping
from types import FrameType, FunctionType, ModuleType
from typing import Final

from dthreading._system.modules.main_module import MainModule
from dthreading._system.modules.module_names import module_name, readable

_PACKAGES: Final = ("ray.cloudpickle", "pyspark.cloudpickle", "joblib.externals.cloudpickle", "cloudpickle")
"""The names of cloudpickle itself, and of the versions that frameworks vendor."""

_script_by_copy: Final[weakref.WeakKeyDictionary[object, MainModule]] = weakref.WeakKeyDictionary()
"""The copies that were made from definitions, and the script of each."""


def loaded_packages() -> list[ModuleType]:
    """Returns those of `_PACKAGES` that are completely imported."""
    modules = map(sys.modules.get, _PACKAGES)
    return [module for module in modules if module and hasattr(module, "CloudPickler")]


def is_loaded() -> bool:
    """Whether this process has imported cloudpickle."""
    return bool(loaded_packages())


# --- Copies of classes and functions


def _script_in(names: Mapping[str, object]) -> MainModule | None:
    """Returns the script whose copied function has the globals `names`; None for any other globals.

    The globals of a real `__main__` module are recognised by their `__loader__`, which cloudpickle does not copy.
    """
    if names.get("__name__") != "__main__" or "__loader__" in names:
        return None
    name = module_name(dict(names)) or "__main__"
    if package := names.get("__package__"):
        name = f"{package}.{name}"
    file = str(names.get("__file__") or "")
    if file.startswith("<"):  # such as "<stdin>"
        return MainModule(name, "")
    return MainModule(name, readable(file))


def _frames() -> Iterator[tuple[FrameType, MainModule | None]]:
    """Yields the calling thread's frames, the innermost first, each with its script if it runs a copied function."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - `inspect` is slow to import
    while frame is not None:
        yield frame, _script_in(frame.f_globals)
        frame = frame.f_back


def _lookup(names: Mapping[str, object], dotted: str) -> object:
    """Returns the value of a dotted name in the globals `names`; None if there is no such name."""
    first, *rest = dotted.split(".")
    value = names.get(first)
    for name in rest:
        value = getattr(value, name, None)
    return value


def _tracked_classes() -> list[type]:
    """Returns the classes that cloudpickle has sent or made in this process, the oldest first."""
    references: list[weakref.ref[type]] = []
    for package in loaded_packages():
        module = sys.modules.get(f"{package.__name__}.cloudpickle")
        # cloudpickle has no public way to list these classes. Without its private table, none are found.
        if table := getattr(module, "_DYNAMIC_CLASS_TRACKER_BY_ID", None):
            references += table.valuerefs()
    classes = [reference() for reference in references]
    return [cls for cls in classes if cls is not None]


def is_copy(value: type | FunctionType) -> bool:
    """Whether `value` is a copy of a class or function that can be found in its script by its qualified name."""
    if value.__module__ != "__main__" or "<" in value.__qualname__:  # as in "<lambda>" and "<locals>"
        return False
    if isinstance(value, FunctionType):
        return _script_in(value.__globals__) is not None
    main_globals = getattr(sys.modules.get("__main__"), "__dict__", {})
    is_own = _lookup(main_globals, value.__qualname__) is value
    return not is_own and any(cls is value for cls in _tracked_classes())


def _script_of_code(value: type | FunctionType) -> MainModule | None:
    """Returns the script of a copied function, or of a class's copied methods; None if there are none."""
    if isinstance(value, FunctionType):
        return _script_in(value.__globals__)
    members = list(vars(value).values())
    scripts = (_script_in(member.__globals__) for member in members if type(member) is FunctionType)
    return next(filter(None, scripts), None)


def register_copy(copy: object, script: MainModule) -> None:
    """Records that `copy` was made from a definition that `script` has sent."""
    _script_by_copy[copy] = script


def script_of(copy: type | FunctionType) -> MainModule | None:
    """Returns the script that `copy` comes from; None if it cannot be determined.

    A class without methods does not reveal its script. The script of the innermost running copy is assumed then.
    """
    if origin := _script_by_copy.get(copy):
        return origin
    if origin := _script_of_code(copy):
        return origin
    return next((script for _, script in _frames() if script), None)


def find_running_copy(script: MainModule, name: str) -> object:
    """Returns the copy of a script's class or function that the running code has under this dotted name, or None."""
    for frame, origin in _frames():
        if origin and origin.name == script.name:
            copy = _lookup(frame.f_globals, name)
            if copy is not None:
                return copy
    return None


def find_sent_class(script: MainModule, name: str) -> type | None:
    """Returns the newest copy of a script's class that the framework has sent, and not one made from a definition."""
    for cls in reversed(_tracked_classes()):
        if cls.__qualname__ != name or cls in _script_by_copy or not is_copy(cls):
            continue
        origin = _script_of_code(cls)
        if origin is None or origin.name == script.name:  # a class without methods does not reveal its script
            return cls
    return None


# --- Sentinels


def name_of_sentinel(sentinel: object) -> tuple[MainModule, str] | None:
    """Returns the script and the dotted name under which a running copy knows `sentinel`; None if no copy does."""
    for frame, script in _frames():
        if script is None:
            continue
        for name, value in list(frame.f_globals.items()):
            if value is sentinel:
                return script, name
            attribute = _attribute_holding(value, sentinel)
            if attribute is not None:
                return script, f"{name}.{attribute}"
    return None


def _attribute_holding(owner: object, sentinel: object) -> str | None:
    """Returns the name of the attribute whose value is `sentinel`, if `owner` is a script's class and has one."""
    if isinstance(owner, type) and owner.__module__ == "__main__":
        for attribute, value in list(vars(owner).items()):
            if value is sentinel:
                return attribute
    return None


def find_sentinel(defined_in: str, name: str, original: object) -> object:
    """Returns the object that the running code will compare a received sentinel with: a copy, or else `original`.

    The innermost frame whose globals have the sentinel under `name` decides.

    Args:
        defined_in: the module or script that defines the sentinel.
        name: the sentinel's dotted name in that module.
        original: the sentinel in that module.

    Raises:
        TypeError: the running code may know it as a copy under another name, which would compare unequal.

    """
    may_have_unknown_copy = False
    for frame, script in _frames():
        candidate = _lookup(frame.f_globals, name)
        if candidate is original:
            break  # this code uses the original
        if script is None:
            continue
        if type(candidate) is object:
            return candidate  # a copy of the script's global, or of a name that the script has imported
        # A function of the defining script that lacks the global may have got a copy as an argument.
        if script.name == defined_in or _may_have_renamed_copy(frame, name, original):
            may_have_unknown_copy = True
    if may_have_unknown_copy:
        raise _unknown_copy_error(defined_in, name)
    return original


def find_sentinel_without_original(defined_in: str, name: str) -> object:
    """Like `find_sentinel`, in a process that lacks the original. Returns None if no copy from that script runs."""
    runs_script = False
    for frame, script in _frames():
        if script is not None and script.name == defined_in:
            runs_script = True
            candidate = _lookup(frame.f_globals, name)
            if type(candidate) is object:
                return candidate
    if runs_script:
        raise _unknown_copy_error(defined_in, name)
    return None


def _unknown_copy_error(defined_in: str, name: str) -> TypeError:
    return TypeError(
        f"the item is the object() that its sender knows as {defined_in}.{name}, and this worker, which got its"
        f" code through cloudpickle, could not recognise it. Use the global {name} in the worker's function, not an"
        " argument or another name; or send None, a string or an Enum member"
    )


def _may_have_renamed_copy(frame: FrameType, name: str, original: object) -> bool:
    """Whether the frame has a sentinel that could be a copy of `original`, as after `from module import NAME as X`."""
    _, _, attribute = name.rpartition(".")
    if attribute in frame.f_code.co_names:
        return False  # the function says `module.NAME`, which gives the original
    values = (*frame.f_globals.values(), *frame.f_locals.values())
    return any(type(value) is object and value is not original for value in values)
