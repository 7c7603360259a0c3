# SPDX-License-Identifier: Apache-2.0
"""Confines an operator's queries, and the status, to the namespaces of the operator's credential. It does no I/O.

Anything that is not known to stay within those namespaces is withheld. So a new query needs a `QueryScope` that allows
it, and a new field of the status needs an entry in this module.

The replica that has the operator's connection decides, since a leader does not learn whose query a follower relays.
"""

from typing import Final, cast

from dthreading.errors import NotAllowed
from dthreading.wire.admin.query_table import QueryRow, QueryScope, row_of
from dthreading.wire.admin.status import ReplicaStatus, ShownFault
from dthreading.wire.auth.rights import Rights, common_patterns
from dthreading.wire.limits import OBJECTS_LISTED_MAX, OP_BYTES_MAX
from dthreading.wire.messages import Query
from replicas.machine.core import Machine

_DEFAULTS: Final = {"substring": "", "most": OBJECTS_LISTED_MAX, "session": 0, "namespaces": (), "selection": ""}
"""The values of a listing's arguments when they are left out."""

_ABOUT_REPLICAS: Final = frozenset({
    "address", "replica", "incarnation", "version", "zone", "serves_page", "role", "cluster", "leader", "servers",
    "linked", "silent", "sought", "durable", "directory", "directory_gone", "file_gone", "last_write_damaged",
    "disk_bytes", "disk_free", "log_bytes", "snapshot_bytes", "certificate_ends", "credentials_error", "hindrance",
    "disk_lost", "ids", "in_reach", "epoch", "ballot", "chosen", "applied", "snapshot", "cannot_store",
    "machine_version", "group_machine_version", "digest", "ballot_in_force", "fence", "snapshot_unproven", "database",
    "database_trouble", "database_snapshot_error", "database_synchronous", "database_given_back", "database_renewed",
})  # fmt: skip
"""The fields of a status that neither name nor count objects, programs or grants."""


def confine_query(query: Query, rights: Rights, machine: Machine) -> Query | None:
    """Returns the query as it may be answered, or None for a listing in which the operator may see nothing.

    The arguments of a listing must have passed `check_arguments`.

    Raises:
        NotAllowed: the query reaches beyond the operator's namespaces.

    """
    if not rights.is_confined:
        return query
    row = row_of(query.name)
    match row.scope:
        case QueryScope.ASKER:
            return query
        case QueryScope.PATTERNS:
            return query._replace(arguments=rights.namespaces)
        case QueryScope.LISTING:
            return _narrowed(query, row, rights)
        case QueryScope.NAMESPACE if type(namespace := _named(query, row).get("namespace")) is str:
            why = rights.forbids_namespace(namespace)
        case QueryScope.SESSION if reaches_session(rights, machine, next(iter(query.arguments), None)):
            return query
        case QueryScope.SESSION:
            why = f"{rights.whose} may access a session only if the session uses no other namespace"
        case _:
            why = rights.forbids_group(repr(query.name[:OP_BYTES_MAX]))
    if why:
        raise NotAllowed(why)
    return query


def _named(query: Query, row: QueryRow) -> dict[str, object]:
    """Returns the query's arguments by their names."""
    return dict(zip(row.arguments, query.arguments, strict=False))


def _narrowed(query: Query, row: QueryRow, rights: Rights) -> Query | None:
    """Returns the listing with only those namespaces that the operator may see, or None if there are none."""
    arguments = _DEFAULTS | _named(query, row)
    wanted = tuple(cast("list[str]", arguments["namespaces"])) or ("*",)
    arguments["namespaces"] = common_patterns(wanted, rights.namespaces)
    if not arguments["namespaces"]:  # which would stand for all
        return None
    return query._replace(arguments=tuple(arguments[name] for name in row.arguments))


def reaches_session(rights: Rights, machine: Machine, session_id: object) -> bool:
    """Whether the rights cover all namespaces that the session has used. An unknown session may have used any."""
    session = machine.sessions.get(session_id) if type(session_id) is int else None
    return not rights.is_confined or (session is not None and rights.covers_all(session.namespaces))


def confine_status(status: ReplicaStatus, rights: Rights) -> ReplicaStatus:
    """Returns the status as the operator may see it. If it is confined, the caller adds the visible deadlocks."""
    if not rights.is_confined:
        return status
    shown = cast("ReplicaStatus", {field: value for field, value in status.items() if field in _ABOUT_REPLICAS})
    shown["granted"] = list(rights.namespaces)
    shown["quotas"] = [quota for quota in status.get("quotas", ()) if not rights.forbids_namespace(quota["namespace"])]
    shown["snapshot_faults"] = [fault for fault in status.get("snapshot_faults", ()) if _may_see(fault, rights)]
    return shown


def _may_see(fault: ShownFault, rights: Rights) -> bool:
    """Whether the operator may see the fault. A fault that is not of an object may mention any namespace."""
    return "namespace" in fault and not rights.forbids_namespace(fault["namespace"])
