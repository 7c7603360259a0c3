# SPDX-License-Identifier: Apache-2.0
"""Finds another process's `__main__` among the modules loaded here, where it may have another name."""

from __future__ import annotations

import os
import sys
from typing import NamedTuple

from dthreading._system.modules.module_names import file_of, module_name, readable
from dthreading._system.start_directory import STARTED_IN

__all__ = ["MainModule", "find_loaded", "is_own_program"]


class MainModule(NamedTuple):
    """A process's `__main__`, as other processes can identify it."""

    name: str
    file: str
    """"" where the program was typed or piped in."""

    @classmethod
    def here(cls) -> MainModule:
        """The main module of this process."""
        main = sys.modules.get("__main__")
        return cls(module_name(vars(main)) or "__main__", readable(_file_of(main))) if main else cls("__main__", "")


def find_loaded(main_module: MainModule) -> str | None:
    """The name in `sys.modules` under which that program is loaded here: as `__main__` too, or imported."""
    # A file that does not exist here is another machine's. Our copy may be elsewhere, so match by name.
    is_remote = bool(main_module.file) and not os.path.exists(main_module.file)
    path = os.path.splitext(main_module.file)[0].replace("\\", "/")  # it may be a path of Windows
    for key in ("__main__", main_module.name, *sys.modules.copy()):
        module = sys.modules.get(key)
        if module is None:
            continue
        if is_remote:
            name = module_name(vars(module)) if key == "__main__" else key
            if name and (name == main_module.name or path.endswith(f"/{name.replace('.', '/')}")):
                return key
        elif (main_module.file or key == "__main__") and _is_same(_file_of(module), main_module.file):
            return key
    return None


def is_own_program(name: str) -> bool:
    """Whether importing the module `name` would run this process's own program a second time."""
    main = sys.modules.get("__main__")
    if name in sys.modules or main is None or module_name(vars(main)) != name:
        return False
    from importlib.util import find_spec  # noqa: PLC0415 - rarely needed

    try:
        spec = find_spec(name)
    except (ImportError, ValueError):
        return False
    return spec is None or _is_same(_file_of(main), spec.origin or "")


def _file_of(module: object) -> str:
    path = file_of(getattr(module, "__dict__", {}))  # a lazy module would be loaded for an attribute
    return os.path.join(STARTED_IN, path) if path else ""


def _is_same(one: str, other: str) -> bool:
    if one == other:
        return True
    if os.path.basename(one) != os.path.basename(other):
        return False
    try:
        return os.path.samefile(one, other)
    except OSError:
        return False
