# SPDX-License-Identifier: Apache-2.0
"""Lets a handle whose `Attach` was refused with ObjectMismatch try again at each call.

The mismatch may pass: the existing object may be dropped, or its limit may become free to change. So the fields of the
`Attach` are stored as the `details` of the handle's refusal, and thereby also in snapshots.
"""

from typing import Final

from dthreading.wire.messages import Attach
from replicas.migration.versions import FLAGS_SINCE, RESIZE_SINCE
from replicas.objects import KINDS
from replicas.objects.base import Refused, Replicated
from replicas.objects.resizable import Resizable

__all__ = ["attach_to_retry", "stored_refusal"]

ARGUMENTS_KEPT_MAX: Final = 3
"""The most arguments of a stored `Attach`, unless its kind is resizable. No other primitive has more."""

_RESIZABLE_ARGUMENT_TYPES: Final = frozenset({int, bool, float, type(None)})
_OTHER_ARGUMENT_TYPES: Final = frozenset({int, bool, str})


def stored_refusal(refusal: Refused, attach: Attach, machine_version: int) -> Refused:
    """The refusal for the session to keep under the handle. It includes the `Attach`, if that is to be retried."""
    if refusal.code == "mismatch" and machine_version >= RESIZE_SINCE and _has_small_arguments(attach, machine_version):
        return Refused(refusal.code, refusal.message, *attach)
    return refusal.fresh()


def _has_small_arguments(attach: Attach, machine_version: int) -> bool:
    """Whether the arguments are small enough to be sent with each refusal, which has to fit a frame.

    Those of containers and users' objects may be large. From FLAGS_SINCE on, resizable kinds have further numeric
    options. Earlier versions keep the narrower rule, so that their logs are replayed to the same state.
    """
    types = {type(argument) for argument in attach.arguments}
    cls = KINDS.get(attach.kind, Replicated)  # a client may name an unknown kind
    if machine_version >= FLAGS_SINCE and issubclass(cls, Resizable):
        return len(attach.arguments) <= len(cls.parameter_names) and types <= _RESIZABLE_ARGUMENT_TYPES
    return len(attach.arguments) <= ARGUMENTS_KEPT_MAX and types <= _OTHER_ARGUMENT_TYPES


def attach_to_retry(refusal: Refused) -> Attach | None:
    """The `Attach` in a `stored_refusal`, if it has one."""
    if refusal.code == "mismatch" and refusal.details:
        return Attach(*refusal.details)
    return None
