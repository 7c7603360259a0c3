# SPDX-License-Identifier: Apache-2.0
"""The error message for an `Attach` that finds a different object under its name."""

from typing import Final

from dthreading.wire.messages import Attach
from replicas.migration.versions import FLAGS_SINCE
from replicas.objects.base import Replicated
from replicas.objects.kinds.user_object import UserObject

__all__ = ["mismatch_message"]

ARGUMENTS_SHOWN: Final = 200
"""The most characters of an object's arguments in an error."""


def mismatch_message(obj: Replicated, wanted: Attach) -> str:
    """The message for an Attach with another kind or other arguments.

    Raises:
        IndexError: both are users' objects, and `wanted` is malformed: it names no class. The machine stores that as
            an internal refusal, which is replicated state, and so can change only with the machine version.

    """
    subject = f"{wanted.name!r} in namespace {wanted.namespace!r}"
    if obj.kind == wanted.kind == UserObject.kind:  # the first argument is the name of the user's class
        own_class = obj.arguments[0]
        other_class = wanted.arguments[0]
        if own_class == other_class:
            return f"{subject} was made with other arguments of {own_class}()"
        return f"{subject} is a {own_class}, not a {other_class}"
    # Replies are replicated state, so the wording can change only with the machine version.
    is_brief = obj.kind != wanted.kind and obj.machine.limits.machine_version >= FLAGS_SINCE
    own = _describe(obj.kind, obj.arguments, is_brief=is_brief)
    other = _describe(wanted.kind, wanted.arguments, is_brief=is_brief)
    return f"{subject} is a {own}, not a {other}"


def _describe(kind: str, arguments: tuple[object, ...], *, is_brief: bool) -> str:
    """Formats an object as a constructor call. With `is_brief`, the arguments are omitted."""
    if kind == UserObject.kind and arguments:
        class_name, *_ = arguments
        return f"{str(class_name)[:ARGUMENTS_SHOWN]}()"
    if is_brief:
        return f"{kind}()"
    listed = ", ".join(map(repr, arguments))
    return f"{kind}({listed[:ARGUMENTS_SHOWN]})"
