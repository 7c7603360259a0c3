# SPDX-License-Identifier: Apache-2.0
"""Adds to the group's refusals what only the client knows."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dthreading.errors import ObjectGone, is_too_old
from dthreading.wire.kinds.batches import BATCHES_SINCE

if TYPE_CHECKING:
    from dthreading._client.session.calls import Target

__all__ = ["explained", "needs_upgrade"]

_KINDS_SINCE: Final = {"ReadWriteLock": 3, "Array": 4, "Dict": 4, "List": 4, "Namespace": 4, "Value": 4}
"""The machine versions that added these kinds."""

_RELEASES: Final = {3: "0.2.0", 4: "0.3.0"}


def explained(refusal: Exception, target: Target) -> Exception:
    """The error to raise for a refused call of `target`."""
    if type(refusal) is ObjectGone and target.name not in str(refusal):
        return ObjectGone(f"{target}: {refusal}")  # a deleted object has no name any more, but ours has
    if target.kind.endswith("Queue") and target.arguments[2:] and is_too_old(refusal, BATCHES_SINCE):
        return needs_upgrade(target, "max_deliveries")  # the group has refused the queue itself
    if (since := _KINDS_SINCE.get(target.kind)) and is_too_old(refusal, since):
        release = _RELEASES[since]
        return TypeError(f"{target}: the group has this kind once all its replicas are of version {release} or later")
    return refusal


def needs_upgrade(target: Target, feature: str) -> TypeError:
    """The error for a feature that the group is too old for."""
    return TypeError(
        f"{target}: {feature} needs replicas that are newer than version 0.2.0; upgrade all of the group's"
    )
