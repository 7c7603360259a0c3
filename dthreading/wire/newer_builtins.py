# SPDX-License-Identifier: Apache-2.0
"""Substitutes for the built-in classes that a newer Python may name in a pickle."""

import builtins
from typing import Any, Final

__all__ = ["SUBSTITUTES"]


class _FrozenDictAsDict:
    """`dict` itself would stay empty, since the pickle of a frozendict calls only `__new__`."""

    def __new__(cls, entries: Any = ()) -> Any:
        return dict(entries)


SUBSTITUTES: Final = {} if hasattr(builtins, "frozendict") else {("builtins", "frozendict"): _FrozenDictAsDict}
"""By the module and name of the class that this Python lacks."""
