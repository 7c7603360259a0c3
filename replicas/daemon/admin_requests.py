# SPDX-License-Identifier: Apache-2.0
"""Operators' queries before they reach the replica: those that are refused, and those that the daemon
answers itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from dthreading.errors import ProtocolError
from replicas.daemon.disk.backup_sender import PREFIX
from replicas.daemon.settings.address import Address, BadOptions

if TYPE_CHECKING:
    from dthreading.wire.messages import Query
    from replicas.daemon.disk.backup_sender import Backups
    from replicas.daemon.sockets.clients import Clients
    from replicas.replica.core import Replica

__all__ = ["flaw_of_address", "passed", "refusal"]

ADDRESS_AT: Final = {"members.add": 0, "members.join": 0, "members.replace": 1}
"""Which argument of these questions is an address. It is checked here, since it cannot be refused once it is in the
log.
"""


def refusal(query: Query, address: Address, *, in_group: bool) -> dict[str, Any] | None:
    """The answer that refuses the query; None if it can be asked."""
    if in_group:
        flaw = flaw_of_address(query)
        return {"done": False, "refused": True, "say": flaw} if flaw else None
    if not query.question.startswith(("members.", "objects.")):
        raise ProtocolError("this replica is in no group yet")
    return {"done": False, "say": f"{address} is in no group yet", "elsewhere": True}


def passed(clients: Clients, backups: Backups, core: Replica | None, connection: int, query: Query) -> Query | None:
    """The query to pass to the replica; None if the daemon has taken it over."""
    if query.question in {"release", "end"} or (query.question == "delete" and len(query.arguments) > 2):
        return clients.signed(connection, query)
    if query.question.startswith(PREFIX) and core is not None:
        backups.asked(connection, query, core, clients.rights(connection))
        return None
    if query.question != "where" or core is None:
        return query
    session = query.arguments[0] if query.arguments else None
    clients.whereabouts.ask(connection, query, core.clients.connection(session) if type(session) is int else None)
    return None


def flaw_of_address(query: Query) -> str:
    """What is wrong with the address that it names, if it names one."""
    at = ADDRESS_AT.get(query.question, len(query.arguments))
    text = query.arguments[at] if at < len(query.arguments) else None
    if isinstance(text, str):
        try:
            Address.parse(text)
        except BadOptions as error:
            return str(error)
    return ""
