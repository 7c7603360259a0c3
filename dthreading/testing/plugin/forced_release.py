# SPDX-License-Identifier: Apache-2.0
"""Releases a lock or semaphore on behalf of the threads that a test has left holding it."""

# ruff: noqa: SLF001 - only tests release the holds of other threads, so the records have no public way to list them

from typing import Final

from dthreading._client.calls.client import Client
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.proxies import process_records
from dthreading._client.proxies.holding.holds import Holds
from dthreading._client.proxies.holding.permits_and_tasks import Taken
from dthreading._client.session.calls import CHANGE, RELEASE, Target

__all__ = ["release_all"]

SEMAPHORES: Final = kinds_of(Family.SEMAPHORE)


def release_all(client: Client, target: Target) -> None:
    """Releases all that this process holds of a lock or semaphore, from any thread, with or without a proxy.

    The group must have reported that the client's session holds the object.
    """
    # A copy is an attachment of its own. `target` is detached when its last proxy is collected.
    copy = Target(target.namespace, target.name, target.kind, target.arguments, target.lifetime, target.group)
    if target.kind in SEMAPHORES:
        _release_permits(client, copy, process_records.record_of(Taken, target))
    else:
        _release_holds(client, copy, process_records.record_of(Holds, target))


def _release_permits(client: Client, target: Target, taken: Taken) -> None:
    taken._count_handed()
    permits = max(1, taken.count(client.session))  # the group has reported one, even if none is on record
    client.call(target, "release", (permits,), CHANGE)
    taken.forget_all()


def _release_holds(client: Client, target: Target, holds: Holds) -> None:
    """Releases all levels of each hold at once. Holds of other sessions are only forgotten."""
    for hold in holds.every_hold():
        holds.forget(hold)
        if hold.session != client.session:
            continue
        if target.kind == "RLock":
            client.call(target, "release_save", (hold.holder, hold.fence), RELEASE)
        else:
            client.call(target, "release", (hold.fence,), RELEASE)
