# SPDX-License-Identifier: Apache-2.0
"""The dotted name under which every process finds an object: a module's global, or an attribute of a class or an object
that is one. Searched for among the loaded modules, without running code of theirs.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from types import FunctionType, ModuleType
from typing import Any, Final

from dthreading._system.modules.module_names import MAINS, file_of, find_module, module_name
from dthreading._system.modules.project_root import is_installed

__all__ = ["attributes", "dotted_name", "is_own"]

DOTS_MAX: Final = 2
"""`Pipeline.Queue.STOP`, `app.store.locks`."""


def dotted_name(value: object, *, installed: bool = True) -> tuple[dict[str, Any], str] | None:
    """The globals of the module that makes `value`, rather than imports it, and its name there.

    Args:
        value: the object.
        installed: whether to search installed modules, too.

    """
    modules = [names for module in list(sys.modules.values()) if isinstance(names := attributes(module), dict)]
    modules = [names for names in modules if installed or is_own(names)]
    found: list[tuple[dict[str, Any], str]] = []
    for dots in range(DOTS_MAX + 1):
        found += [(names, name) for names in modules if (name := _name_in(names, value, dots)) and _is_known(names)]
        if any(names.get("__name__") not in MAINS for names, _ in found):
            break  # others may run another script, so a longer name in a module is the better one
    if len(found) > 1:
        found.sort(key=lambda each: (not _is_made_in(*each), each[0].get("__name__") in MAINS))
    return found[0] if found else None


def attributes(owner: object) -> Mapping[str, Any]:
    """The object's own attributes. Avoids `vars`, which would load a lazy module or make a proxy call its target."""
    try:
        base: Any = type if issubclass(type(owner), type) else object
        found: Mapping[str, Any] = base.__getattribute__(owner, "__dict__")
    except Exception:  # noqa: BLE001 - it has none, or computes them
        return {}
    return found if type(found) in {dict, type(type.__dict__)} else {}


def is_own(names: Mapping[str, Any]) -> bool:
    """Whether the module with these globals is a file of the user's."""
    file = file_of(names)
    is_ours = str(names.get("__name__")).partition(".")[0] == "dthreading"
    return file is not None and not is_ours and not is_installed(file)


def _is_known(names: dict[str, Any]) -> bool:
    """Whether `find_module` finds this module by its name."""
    return attributes(find_module(module_name(names) or "")) is names


def _name_in(names: dict[str, Any], value: object, dots: int) -> str | None:
    """The name of `value` with exactly `dots` dots. Looks into a module's own classes, and into objects in users'
    modules.
    """
    level, objects = list(names.items()), dots and is_own(names)
    for _ in range(dots):
        level = [
            (f"{name}.{attribute}", inner)
            for name, owner in level
            if (
                attributes(owner).get("__module__") == names.get("__name__")
                if issubclass(type(owner), type)
                else objects and not issubclass(type(owner), ModuleType | FunctionType)
            )
            for attribute, inner in list(attributes(owner).items())
        ]
    return next((name for name, found in level if found is value), None)


def _is_made_in(names: dict[str, Any], dotted: str) -> bool:
    """Whether the module's own code assigns that name, rather than importing it or copying an attribute."""
    from dis import get_instructions  # noqa: PLC0415 - few objects are known to several modules

    loader, name = names.get("__loader__"), dotted.partition(".")[0]
    try:
        code = loader.get_code(getattr(loader, "name", names["__name__"]))  # type: ignore[union-attr]
        before = ""
        for instruction in get_instructions(code):
            is_taken = before in {"IMPORT_FROM", "LOAD_ATTR"}
            if instruction.opname == "STORE_NAME" and instruction.argval == name and not is_taken:
                return True
            before = instruction.opname
    except Exception:  # noqa: BLE001 - no source, or another kind of loader
        return False
    return False
