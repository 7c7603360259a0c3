# SPDX-License-Identifier: Apache-2.0
"""Finds a named semaphore that an earlier program has left with more permits than its limit.

One stray `release()` causes that for good, so the corrected program would admit too many. The client words the warning.
"""

from __future__ import annotations

from dthreading.wire.handles import flags_of
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.surplus_permits import OWNED
from replicas.machine.state import MachineState
from replicas.objects.kinds.semaphore import Semaphore

__all__ = ["is_warning_due"]


def is_warning_due(state: MachineState, attach: Attach) -> bool:
    """Whether a program that expects a limit is opening such a semaphore. The `attach` has not been applied yet."""
    if attach.kind != Semaphore.kind or attach.lifetime != Lifetime.NAMED:
        return False
    counts_signals = not flags_of(attach.handle) & OWNED or attach.arguments == (0,)
    if counts_signals:
        return False
    semaphore = state.registry.find(attach.namespace, attach.name)
    if not isinstance(semaphore, Semaphore) or semaphore.lifetime != Lifetime.NAMED:
        return False
    if semaphore.attached:  # a running program may have raised the limit for a while
        return False
    return semaphore.available > semaphore.limit > 0
