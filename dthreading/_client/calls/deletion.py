# SPDX-License-Identifier: Apache-2.0
"""Deletes an object by a call in a session, which takes effect once however often it is resent.

The query "delete" is sent instead to the embedded group, to a group with replicas of an earlier release, and by a
process that can open no session. A late copy of the query can delete a newer object of the same name, so it is sent
only if the call cannot have any effect.
"""

from __future__ import annotations

import sys
from contextlib import closing
from typing import TYPE_CHECKING, Final

from dthreading._client.calls import runtime
from dthreading._client.calls.client import Client
from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.session.calls import ANY_KIND, CALL, Target
from dthreading.errors import GroupUnreachable, LimitExceeded, NotAllowed, OutcomeUnknown, is_too_old
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.deletions import DELETE, Deletion, DeletionOutcome
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import DELETE_ONCE_SINCE

if TYPE_CHECKING:
    from dthreading._client.settings.config import Settings
    from dthreading.wire.admin.status import ReplicaStatus

__all__ = ["delete_object", "try_delete"]

_upgraded: Final[dict[Settings, ReplicaStatus]] = {}
"""The status of each group that is known to take the call. It saves further deletions a connection each."""


class _DeletionUnknown(OutcomeUnknown, GroupUnreachable):
    """The session ended during a deletion. The query raises `GroupUnreachable` in that case, so programs catch that."""


def delete_object(settings: Settings, namespace: str, name: str) -> bool:
    """Deletes an object and its failed items, whatever their state. Returns whether there were any."""
    if not settings.embedded:
        status = _upgraded.pop(settings, None)
        if status is None or not runtime.is_connected(settings.key):  # the group may be down, or may have been replaced
            status = ask_any(settings, "status", ())
        outcome = try_delete(settings, status, Deletion(namespace, name))
        if outcome is not None:
            _upgraded[settings] = status
            return outcome is DeletionOutcome.DELETED
    return bool(ask_any(settings, "delete", (namespace, name)))


def try_delete(settings: Settings, status: ReplicaStatus, deletion: Deletion) -> DeletionOutcome | None:
    """Makes the call, and returns its outcome. Returns None if the query has to be sent instead.

    `status` is that of any replica.
    """
    # An old group is not even tried: a refused call may have a copy under way, which would count after an upgrade.
    # A replica without a leader may have missed an upgrade, so its version says nothing.
    if settings.embedded or (status.get("leader") and status.get("group_machine_version", 0) < DELETE_ONCE_SINCE):
        return None
    if sys.is_finalizing() and not runtime.is_connected(settings.key):  # connecting needs imports, which fail by now
        return None
    granted = tuple(status.get("granted", ()))
    if Rights(namespaces=granted).forbids_namespace(settings.namespace):
        # An operator may delete anywhere, but can open a session only in a granted namespace. A pattern covers itself.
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
    except (LimitExceeded, NotAllowed):
        return None
    except TypeError as error:
        if is_too_old(error, DELETE_ONCE_SINCE):
            return None
        raise
    finally:
        client.detach(target)
