# SPDX-License-Identifier: Apache-2.0
"""Warns of changes that a program has probably meant to be part of its transaction, and that have happened at once.

A warning is only logged if the program may be correct, since `-W error` would turn it into an exception.
"""

from contextvars import ContextVar
from typing import Final

from dthreading._client.containers.nested_values import copies
from dthreading._client.process import notices
from dthreading._client.proxies.holding.direct_changes import DirectChanges
from dthreading._transactions.step_list import StepList

__all__ = ["check_edits"]

OWN_CONFLICTS_BEFORE_WARNING: Final = 3
"""An edit such as `setdefault` changes the value only once, so a later attempt succeeds."""

_own_conflicts: Final = ContextVar("dthreading.own_conflicts", default=0)
"""How many of the caller's transactions in a row have conflicted with their own edits."""

_EDITED: Final = (
    "a transaction's block has edited a dict, list or set inside a value that it expects. That is written at once, on"
    " every attempt: read the value with copy.deepcopy()"
)


def check_edits(steps: StepList, direct: DirectChanges, conflicting: bytes | None = None) -> None:
    """Warns if the block has edited an expected value, as it can through a tuple or a shallow copy.

    `conflicting` is the stored value that has caused a Conflict, if any.
    """
    written = [value for (target, key), value in direct.edited.copy().items() if steps.expects(target, key)]
    own_conflicts = _own_conflicts.get() + 1 if conflicting in written else 0
    _own_conflicts.set(own_conflicts)
    if own_conflicts >= OWN_CONFLICTS_BEFORE_WARNING:
        copies.warn(_EDITED)
    elif written:
        notices.report(_EDITED)
