# SPDX-License-Identifier: Apache-2.0
"""Tells the user's own modules, which are bundled with a replicated class, from those that are imported by name."""

import sys
from types import ModuleType

from dthreading._system.modules.module_names import file_of

__all__ = ["is_in_every_worker", "is_own", "package_of"]


def package_of(module: str) -> str:
    """The first part of a module's dotted name."""
    package, _, _ = module.partition(".")
    return package


def is_in_every_worker(module: str) -> bool:
    """Whether every worker has this module: it is part of Python or of dthreading."""
    package = package_of(module)
    return package in sys.stdlib_module_names or package == "dthreading"


def is_own(module: object, names: dict[str, object]) -> bool:
    """Whether a module is the user's code, which is bundled, rather than a library, which the worker imports.

    An installed module counts as the user's if it is in the same package as the module whose globals are `names`.
    """
    if not isinstance(module, ModuleType) or is_in_every_worker(module.__name__):
        return False
    file = file_of(vars(module))
    if file and "-packages" not in file:  # site-packages or dist-packages
        return True
    return package_of(module.__name__) == package_of(str(names.get("__name__")))
