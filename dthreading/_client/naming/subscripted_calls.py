# SPDX-License-Identifier: Apache-2.0
"""Finds the user's line of a call such as `Queue[int]()`, whose constructor is called by `typing`.

This is not in `constructor_frames`, which a running program of 0.13.0 has loaded before it loads `automatic_names`.
"""

from types import FrameType

__all__ = ["subscripting_frame"]


def subscripting_frame(caller: FrameType) -> FrameType | None:
    """The frame with the line `Queue[int]()`, if `caller` is the function of `typing` that makes such a call.

    It serves only for warnings. The object's name is derived from `caller`, so it is private.
    """
    if caller.f_globals.get("__name__") == "typing":
        return caller.f_back
    return None
