# SPDX-License-Identifier: Apache-2.0
"""Keeps FastAPI from turning a container into other data.

FastAPI takes the elements of a built-in collection. Of any other object it tries `dict(obj)`, which succeeds for an
empty List and for one of pairs, and then `vars(obj)`, which has none of the shared data. So it is told that a container
is such a collection: it then gets the elements, or the TypeError of a container that cannot be iterated.

All other code must see the real class, since `functools.singledispatch` and users' subclasses go by `__class__`.
"""

import sys
from typing import Final

__all__ = ["ReportedClass"]

_ENCODER: Final = "fastapi.encoders"
_REAL: Final = vars(object)["__class__"]


class ReportedClass:
    """A `__class__` by which `isinstance` in FastAPI's encoder takes a container for a `list`."""

    def __get__(self, instance: object, owner: type) -> type:
        caller = sys._getframe().f_back  # noqa: SLF001 - the only way to see who asks
        return list if caller is not None and caller.f_globals.get("__name__") == _ENCODER else owner

    def __set__(self, instance: object, cls: type) -> None:
        _REAL.__set__(instance, cls)
