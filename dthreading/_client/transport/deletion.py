# SPDX-License-Identifier: Apache-2.0
"""Deletes a named object, in such a way that a resent deletion cannot hit a newer object of the same name.

There are two ways to delete. A *call* belongs to a session, so it takes effect once, however often it is resent. The
operator's *query* "delete" needs no session, but a late copy of it can delete an object that the program has created
again meanwhile.

So the call is preferred. The query is sent only to the embedded group, or if the call cannot have any effect, as when
the process can open no session.
"""

import sys
from contextlib import closing
from typing import Final

from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.process import deadlines
from dthreading._client.session.calls import ANY_KIND, CALL, Target
from dthreading._client.transport import runtime
from dthreading._client.transport.client import Client
from dthreading.errors import GroupUnreachable, LimitExceeded, NotAllowed, OutcomeUnknown
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.primitives import DELETE, Deletion, DeletionOutcome
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.settings.config import Settings
lazy from dthreading.wire.admin.status import ReplicaStatus

_statuses: Final[dict[Settings, ReplicaStatus]] = {}
"""The status of each group that has accepted a deletion as a call. It saves each further deletion a connection."""


class _DeletionUnknown(OutcomeUnknown, GroupUnreachable):
    """The outcome of a deletion is unknown. It is also a `GroupUnreachable`, which programs catch for the query."""


def delete_object(settings: Settings, namespace: str, name: str) -> bool:
    """Deletes an object and its failed items, whatever their state. Returns whether there were any."""
    if not settings.embedded:
        status = _statuses.pop(settings, None)
        if status is None or not runtime.is_connected(settings.key):  # the group may be down, or may have been replaced
            status = ask_any(settings, "status", ())
        outcome = try_delete(settings, status, Deletion(namespace, name))
        if outcome is not None:
            _statuses[settings] = status
            return outcome is DeletionOutcome.DELETED
    try:
        return bool(ask_any(settings, "delete", (namespace, name)))
    except GroupUnreachable as error:
        if deadlines.has_passed():
            raise _DeletionUnknown(f"the deletion of {name!r} may still happen: {error}") from None
        raise


def try_delete(settings: Settings, status: ReplicaStatus, deletion: Deletion) -> DeletionOutcome | None:
    """Deletes by a call, and returns its outcome. Returns None if the query has to be sent instead.

    `status` is any replica's answer to the query "status".
    """
    if settings.embedded:
        return None
    if sys.is_finalizing() and not runtime.is_connected(settings.key):  # connecting needs imports, which fail by now
        return None
    granted = tuple(status.get("granted", ()))
    if Rights(namespaces=granted).forbids_namespace(settings.namespace):
        # A session can be opened only in a granted namespace. A pattern covers itself.
        return _call_in_own_session(settings._replace(namespace=granted[0]), deletion)
    with runtime.client_for_deletion(settings) as client:
        known_id = client.service.dialer.cluster
        if known_id and status["cluster"] and known_id != status["cluster"]:
            # The group was replaced. That client refuses the new one, but a deletion depends on no earlier state.
            return _call_in_own_session(settings, deletion)
        return _call(client, deletion)


def _call_in_own_session(settings: Settings, deletion: Deletion) -> DeletionOutcome | None:
    with closing(Client(settings._replace(on_lost=None))) as client:
        return _call(client, deletion)


def _call(client: Client, deletion: Deletion) -> DeletionOutcome | None:
    """Returns the outcome of the call; None if it is refused, or the group has no room for a session."""
    target = Target(deletion.namespace, deletion.name, ANY_KIND, (), Lifetime.NAMED, client.settings.key)
    try:
        return DeletionOutcome(client.call(target, DELETE, tuple(deletion), CALL).value)
    except OutcomeUnknown as error:
        raise _DeletionUnknown(str(error)) from None
    except LimitExceeded, NotAllowed:
        return None
    finally:
        client.detach(target)
