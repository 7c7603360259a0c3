# SPDX-License-Identifier: Apache-2.0
"""Finds the attributes that a class may lose because a library's `__reduce__` decides what is stored of it.

That of `random.Random`, for example, keeps only the generator's state. The worker cannot add the attributes: loading
such a pickle runs `__init__` again, and programs rely on what that makes anew.
"""

import sys
from typing import Final

from dthreading.objects.bundling.own_modules import is_own
from dthreading.objects.class_info import Refusal
from dthreading.objects.constant_attributes import unharmed_attributes
from dthreading.wire.classes.attribute_names import attribute_names
from dthreading.wire.classes.c_bases import is_container

__all__ = ["refusal_of_reduce"]

_KEEP_ATTRIBUTES: Final = frozenset({"array", "builtins", "functools"})
"""The modules whose classes put an instance's `__dict__` into its pickle."""


def refusal_of_reduce(cls: type, written: list[type]) -> Refusal | None:
    """Why `cls` is refused, if it is. `written` are that class and its bases."""
    if any(map(is_container, written)):  # a worker takes these apart itself
        return None
    names: dict[str, object] = {"__name__": cls.__module__}
    own = [base for base in written if is_own(sys.modules.get(base.__module__), names)]
    reducing = [base for base in written if base is not object and {"__reduce__", "__reduce_ex__"} & vars(base).keys()]
    if not reducing or reducing[0] in own:
        return None
    module = reducing[0].__module__
    own_members = {name for base in own for name in vars(base)}
    if module in _KEEP_ATTRIBUTES and "__slots__" not in own_members:
        return None
    if module == "random" and {"getstate", "setstate"} <= own_members:  # `Random.__reduce__` leaves it to these
        return None
    attributes = attribute_names(own) - attribute_names([base for base in written if base not in own])
    if not attributes:
        return None
    lost = attributes - unharmed_attributes(own, attributes, module.partition(".")[0])
    names_lost = ", ".join(sorted(lost)) or "an assigned attribute"
    library = reducing[0].__name__
    why = (
        f"{cls.__name__} is stored by {library}.__reduce__, so it would lose {names_lost} after a"
        f" call that raises, or a restart. Keep a {library} on self instead of deriving from it. If __init__() is meant"
        " to make them anew, write `def __reduce__(self): return super().__reduce__()`. To keep them in objects that"
        " are stored already, raise the version, store them by a __reduce__ and a __setstate__ that also takes the"
        " former state, and give them their first values in upgrade()"
    )
    return Refusal(why, allows_reads=True, allows_methods=not lost)
