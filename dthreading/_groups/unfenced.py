# SPDX-License-Identifier: Apache-2.0
"""Checks a change that is made under a hold of another group, which cannot fence it."""

from typing import Final

from dthreading._client.calls import runtime
from dthreading._client.containers.nested_values.copies import warn
from dthreading._client.process.public_calls import describe
from dthreading._client.proxies.holding import fencing
from dthreading._client.session.calls import CallPolicy, Target
from dthreading._client.session.endings import CHANGES

__all__ = ["check_holds_elsewhere"]

_warned: Final[set[tuple[str, str]]] = set()
"""The groups of the hold and of the change, for each warning so far."""


def check_holds_elsewhere(target: Target, operation: str, policy: CallPolicy) -> None:
    """Raises LockLost if the caller has lost a hold in another group. Otherwise warns, once for each pair of groups."""
    is_change = policy.on_lost is CHANGES and not policy.only_waits
    for group in runtime.clients.copy().keys() - {target.group}:
        held = fencing.oldest_hold(group)
        if held is None:
            continue
        if not runtime.client(group).holds_are_valid(held.session):
            raise fencing.refusal(target, operation, held, group)
        fencing.check_not_forced(target, operation, group)
        if is_change and (group, target.group) not in _warned:
            warn(
                f"{held.lock} cannot fence {describe(operation, target)}, which is in another group: the change may"
                " still happen after the hold has passed on. Keep a lock in the group of the objects that it guards"
            )
            _warned.add((group, target.group))  # not reached under an error filter, which so refuses every such change
