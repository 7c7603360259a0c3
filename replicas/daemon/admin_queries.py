# SPDX-License-Identifier: Apache-2.0
"""Routes operators' queries: refuses them, answers them in the daemon, or passes them to the replica."""

from __future__ import annotations

from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import Query, QueryAnswer
from replicas.daemon.disk.backup_sender import Backups
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.page.page_service import PageService
from replicas.daemon.server import Daemon
from replicas.daemon.settings.address import Address, BadOptions

__all__ = ["AdminQueries", "validate_address"]

ADDRESS_AT: Final = {"members.add": 0, "members.join": 0, "members.replace": 1}
"""Which argument of these queries is an address. It is checked here, since it cannot be refused once it is in the
log.
"""


class AdminQueries:
    """The daemon's `Admin`."""

    def __init__(self, daemon: Daemon, health: HealthCheck, page: PageService) -> None:
        self._daemon = daemon
        self._health = health
        self._page = page
        self._backups = Backups(daemon.storage, daemon.snapshots, daemon.clients.send)

    def asked(self, connection: int, query: Query, body: bytes) -> None:
        """Handles one query.

        Raises:
            ProtocolError: the query is invalid.

        """
        daemon, clients, core, name = self._daemon, self._daemon.clients, self._daemon.core, query.name

        def answer(value: dict[str, Any]) -> None:
            clients.send(connection, QueryAnswer(query.number, value))

        if name == "status":
            answer(self._health.status())
        elif core is None:
            if not name.startswith(("members.", "objects.")):
                raise ProtocolError("this replica is in no group yet")
            answer({"done": False, "say": f"{daemon.options.address} is in no group yet", "elsewhere": True})
        elif problem := validate_address(query):
            answer({"done": False, "refused": True, "say": problem})
        elif name in {"page", "overview", "trace"}:
            self._page.asked(connection, query, core)
        elif name.startswith("backup."):
            self._backups.asked(connection, query, core, clients.rights(connection))
            daemon.woken()  # the core may have a snapshot to write now
        elif name == "contents" and (why := _forbids(clients.rights(connection), query)):
            answer({"refused": why})
        elif name == "where":
            session = query.arguments[0] if query.arguments else None
            program = core.clients.connection(session) if type(session) is int else None
            clients.stack_requests.ask(connection, query, program)
        else:
            if name in {"release", "end"} or (name == "delete" and len(query.arguments) > 2):
                # A use of force. Its last argument names the operator; add what they authenticated with.
                *others, by = query.arguments or ("",)
                query = query._replace(arguments=(*others, f"{by}, with {clients.rights(connection).whose}"))
            try:
                daemon.on_client_message(connection, query, body)
            except TypeError:
                raise ProtocolError(f"{name!r} was asked with arguments that it does not take") from None

    def gone(self, connection: int) -> None:
        """Drops the backup or trace of a connection that has closed."""
        self._backups.gone(connection)
        self._page.gone(connection)


def _forbids(rights: Rights, query: Query) -> str:
    """Why these rights do not cover the data in the namespace that is the query's first argument; "" if they do."""
    return rights.forbids_namespace(str(next(iter(query.arguments), "")))


def validate_address(query: Query) -> str:
    """What is wrong with the address in the query; "" if it is valid, or there is none."""
    at = ADDRESS_AT.get(query.name, len(query.arguments))
    text = query.arguments[at] if at < len(query.arguments) else None
    if isinstance(text, str):
        try:
            Address.parse(text)
        except BadOptions as error:
            return str(error)
    return ""
