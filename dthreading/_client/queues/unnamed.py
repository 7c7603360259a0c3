# SPDX-License-Identifier: Apache-2.0
"""Finds what this process has to keep for an *unnamed* queue, which is one that is shared without a `name=`.

A threaded program that has such a queue at the top of a module does not know that the queue is shared. Two mechanisms
make it behave as the program expects: `roles.py` keeps other programs away from its jobs, and `item_identity.py` hands
out the very objects that were put. All proxies of one queue in a process must use the same `Roles` and `Originals`,
which every put and get finds through `state_of`.

The parameter `queue` is a `calls.QueueProxy`. Its type cannot be named here, since that module imports this one.
"""

import weakref
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final, NamedTuple
lazy from collections.abc import Iterator, Sequence

from dthreading._client.queues.item_identity import Originals, PutProgress, TrackedPut
from dthreading._client.queues.roles import Roles
from dthreading._client.session.calls import Target
from dthreading._client.transport import runtime
from dthreading._system.modules.module_names import run_in
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.messages import Lifetime


class UnnamedState(NamedTuple):
    """The process's roles and originals at one queue. Each is None if its mechanism does not apply to the queue."""

    roles: Roles | None
    originals: Originals | None


_NO_STATE: Final = UnnamedState(None, None)

_by_service: Final[weakref.WeakKeyDictionary[object, dict[object, Any]]] = weakref.WeakKeyDictionary()
"""The roles and originals, by the client's service, and then by their class and the queue's address.

So a forked child begins without any, as does the next test. Under `testing.local`, each simulated process has its own.
"""


def state_of(queue: Any) -> UnnamedState:
    """Returns this process's roles and originals at the queue."""
    named = queue.named
    if not (named.attribute or named.is_for_others):
        return _NO_STATE
    if not queue.is_resolved:
        if named.origin is not None:  # it was unpickled, and resolving it may have to wait for its group
            return _NO_STATE
        queue.resolve()
    client = runtime.client(queue.target.group)
    state: UnnamedState
    service, target, state = queue.cached_state
    if service is not client._service or target is not queue.target:  # noqa: SLF001 - every kind of client has one
        state = _look_up(queue, client)
    return state


def _look_up(queue: Any, client: runtime.Client) -> UnnamedState:
    """Finds or makes the state of a resolved queue, and caches it in the proxy."""
    service, target = client._service, queue.target  # noqa: SLF001 - as above
    roles = originals = None
    if queue.named.attribute or _was_unnamed(target):
        known = _by_service.setdefault(service, {})
        # The threads of `testing.local` all belong to one program, so they need no roles.
        if target.lifetime == Lifetime.AUTOMATIC and not runtime.is_in_process():
            roles = known.get(key := (Roles, target.address)) or known.setdefault(key, Roles(queue, client))
            if not queue.named.attribute:  # it was unpickled
                roles.add_sharing()
        if queue.serializer is None:
            originals = known.get(own := (Originals, target.address)) or known.setdefault(own, Originals(target))
    state = UnnamedState(roles, originals)
    queue.cached_state = service, target, state
    return state


def _was_unnamed(target: Target) -> bool:
    """Returns whether an unpickled queue is unnamed.

    Its lifetime alone does not tell, since temporary queues and the named ones of a test run are AUTOMATIC too.
    """
    return target.lifetime == Lifetime.AUTOMATIC and not target.flags & TEMPORARY and not run_in(target.namespace)


def tracking_put(
    queue: Any, items: Sequence[Any], bodies: list[bytes], progress: PutProgress | None = None, item_id: bytes = b""
) -> AbstractContextManager[list[bytes]]:
    """Returns a context manager for the put of these items. Its `with` gives the bytes to send in place of `bodies`.

    If there is a `progress`, only the items that it has counted are in the queue afterwards.
    """
    originals = state_of(queue).originals
    if originals is None or originals.is_disabled:
        return nullcontext(bodies)
    return TrackedPut(originals, items, bodies, progress, item_id)


@contextmanager
def tracking_clear(queue: Any) -> Iterator[None]:
    """Encloses a call that discards the queue's items, and then drops their originals, unless the call has raised.

    The originals of puts that are still waiting for room stay, since their items will enter the queue afterwards.
    """
    originals = state_of(queue).originals
    stored = [] if originals is None else originals.stored()
    yield
    if originals is not None:
        originals.discard(stored)
