# SPDX-License-Identifier: Apache-2.0
"""A handle that was refused with ObjectMismatch keeps its `Attach`, so that each call on it can try again: the object
may have gone since, or its limit may be free to change.
"""

from __future__ import annotations

from typing import Final

from dthreading.wire.handles import FLAGS_SINCE
from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.messages import Attach
from replicas.objects import KINDS
from replicas.objects.base import Refused
from replicas.objects.resizable import Resizable

__all__ = ["attach_to_retry", "stored_refusal"]

ARGUMENTS_KEPT_MAX: Final = 3
"""No primitive has more. The arguments are sent with each refusal, which has to fit a frame."""

_NUMBERS: Final = frozenset({int, bool, float, type(None)})


def stored_refusal(refusal: Refused, attach: Attach, machine_version: int) -> Refused:
    """What the session keeps for the handle. Containers and users' objects, whose arguments may be large, are not tried
    again here.
    """
    arguments = attach.arguments
    is_small = len(arguments) <= ARGUMENTS_KEPT_MAX and all(type(one) in {int, bool, str} for one in arguments)
    if machine_version >= FLAGS_SINCE and issubclass(KINDS.get(attach.kind, object), Resizable):
        is_small = len(arguments) <= len(KINDS[attach.kind].parameter_names) and {*map(type, arguments)} <= _NUMBERS
    if refusal.code != "mismatch" or machine_version < RESIZE_SINCE or not is_small:
        return refusal.fresh()
    return Refused(refusal.code, refusal.message, *attach)


def attach_to_retry(refusal: Refused) -> Attach | None:
    """The `Attach` in a `stored_refusal`, if it has one."""
    return Attach(*refusal.details) if refusal.code == "mismatch" and refusal.details else None
