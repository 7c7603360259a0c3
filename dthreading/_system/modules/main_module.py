# SPDX-License-Identifier: Apache-2.0
"""Finds another process's `__main__` among the modules that are loaded here, where it may have another name.

For example, a driver runs `jobs.py` as `__main__`, and its worker has imported the same file as `jobs`. A pickle from
the driver then names a module that means something else in the worker.
"""

import os
import sys
from types import ModuleType
from typing import NamedTuple
lazy from importlib.util import find_spec

from dthreading._system.modules.module_names import file_of, module_name, readable
from dthreading._system.start_directory import STARTED_IN


class MainModule(NamedTuple):
    """A process's `__main__`, as other processes can identify it."""

    name: str
    file: str
    """Empty if the program was typed or piped in."""

    @classmethod
    def here(cls) -> MainModule:
        """The main module of this process."""
        main = sys.modules.get("__main__")
        if not main:
            return cls("__main__", "")
        return cls(module_name(vars(main)) or "__main__", readable(_absolute_file(main)))


def find_loaded(main_module: MainModule) -> str | None:
    """Returns the key in `sys.modules` of another process's main module; None if it is not loaded here.

    The key is "__main__" if this process runs the same program, and an ordinary name if it has imported the file.
    """
    # A file that does not exist here is another machine's. Our copy may be elsewhere, so match by name.
    is_remote = bool(main_module.file) and not os.path.exists(main_module.file)
    matches = _matches_by_name if is_remote else _matches_by_file
    # The two most likely names are tried first.
    for key in ("__main__", main_module.name, *sys.modules.copy()):
        module = sys.modules.get(key)
        if module is not None and matches(main_module, key, module):
            return key
    return None


def _matches_by_name(main_module: MainModule, key: str, module: object) -> bool:
    """Whether `module`, loaded as `key`, has the name of `main_module`, or a name that fits the end of its path."""
    name = module_name(vars(module)) if key == "__main__" else key
    if not name:
        return False
    stem, _ = os.path.splitext(main_module.file)
    path = stem.replace("\\", "/")  # it may be a path of Windows
    return name == main_module.name or path.endswith("/" + name.replace(".", "/"))


def _matches_by_file(main_module: MainModule, key: str, module: object) -> bool:
    """Whether `module`, loaded as `key`, has the file of `main_module`. Two main modules without files match."""
    if not main_module.file and key != "__main__":  # a program without a file cannot have been imported
        return False
    return _is_same_file(_absolute_file(module), main_module.file)


def is_own_program(name: str) -> bool:
    """Whether `name` is not imported yet and stands for this process's program, which an import must not run again."""
    main = sys.modules.get("__main__")
    if name in sys.modules or main is None or module_name(vars(main)) != name:
        return False
    try:
        spec = find_spec(name)
    except ImportError, ValueError:
        return False
    # A program that is not on `sys.path` has no spec. No other module has its name then, so the name stands for it.
    return spec is None or _is_same_file(_absolute_file(main), spec.origin or "")


def _absolute_file(module: object) -> str:
    """Returns the file of an entry of `sys.modules`, which may be any object; "" if it has none."""
    if issubclass(type(module), ModuleType):
        # Any ordinary access to an attribute, even to `__dict__`, would load a module of `importlib.util.LazyLoader`.
        path = file_of(object.__getattribute__(module, "__dict__"))
    else:
        path = file_of(getattr(module, "__dict__", {}))
    if not path:
        return ""
    return os.path.join(STARTED_IN, path)


def _is_same_file(one: str, other: str) -> bool:
    if one == other:
        return True
    if os.path.basename(one) != os.path.basename(other):  # saves two system calls for nearly every module
        return False
    try:
        return os.path.samefile(one, other)
    except OSError:
        return False
