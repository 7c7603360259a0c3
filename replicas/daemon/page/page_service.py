# SPDX-License-Identifier: Apache-2.0
"""Opens the page's port, and answers the operators' queries for the page.

- `page` returns the address of the web page, with a key for it.
- `overview` returns the page's document, for `dthreading top`.
"""

import asyncio
import contextlib
import time
from typing import Final, NamedTuple

from dthreading.wire.admin.overview import PageAddress
from dthreading.wire.admin.timeouts import KEEPALIVE_INTERVAL_S, query_keepalive
from dthreading.wire.auth.certificates import NEEDED
from dthreading.wire.messages import Query, QueryAnswer
from replicas.daemon.page.certificate import Certificate
from replicas.daemon.page.overview import Overview, PageQuery
from replicas.daemon.page.page_keys import PageKeys
from replicas.daemon.page.page_server import PageServer
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.bound_sockets import bind_service
lazy from dthreading.wire.auth.keys import Certificates
lazy from dthreading.wire.auth.rights import Rights
lazy from replicas.daemon.health_check import HealthCheck
lazy from replicas.daemon.server import Daemon

__all__ = ["PageService"]

PATTERNS_BYTES_MAX: Final = 1000
"""The most bytes of namespace patterns in one key, which has to fit a request."""

_WILDCARDS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 - they are only compared
"""Hosts that can be bound, but are of no use in a URL."""


class _OpenPage(NamedTuple):
    """A page whose port is bound."""

    server: PageServer
    url: str
    certificate: Certificate | None
    """None if the page is served without TLS."""
    opening: asyncio.Task[None]
    """Kept only because asyncio holds no strong reference to a task."""


class PageService:
    """Serves the page. A group on one machine needs no option: its page is opened on loopback on demand."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._daemon = daemon
        self._loop = daemon.loop
        self._overview = Overview(daemon, health)
        self._keys = PageKeys(daemon.credentials)
        self._page: _OpenPage | None = None

    def start(self) -> None:
        """Opens the page's port, if the options name one.

        Raises:
            BadOptions: the address cannot be bound, or TLS needs a package that is missing.

        """
        if self._daemon.options.page is not None:
            self._page = self._open(self._daemon.options.page)

    def close(self) -> None:
        self._overview.close()
        if self._page is not None:
            self._page.server.close()

    def _open(self, address: Address) -> _OpenPage:
        """Starts the HTTP server at that address, with TLS unless the address is local."""
        options = self._daemon.options
        scheme = "http"
        certificate = None
        tls = None
        if not address.is_local:
            certificate = _load_certificate(address, options.certificates)
            scheme = "https"
            tls = certificate.context
        listening = bind_service("--page", address)
        listening.listen()
        _, port, *_ = listening.getsockname()
        host = address.host
        if host in _WILDCARDS:
            host = options.address.host or "localhost"
        url = f"{scheme}://{Address(host, port)}/"
        host_names = [host]
        if options.address.host:
            host_names.append(options.address.host)
        server = PageServer(self._overview, self._keys, host_names, tls)
        opening = self._loop.spawn(server.open(listening), "open the page")
        log.info("the page is at %s; `dthreading page` opens it", url)
        return _OpenPage(server, url, certificate, opening)

    def on_query(self, connection: int, query: Query) -> None:
        """Answers the query `page` or `overview`."""
        clients = self._daemon.clients
        if query.name == "page":
            clients.send(connection, QueryAnswer(query.number, self._issue_address(connection, query.arguments)))
        else:
            view = PageQuery(query.arguments[0], clients.rights(connection).namespaces)
            self._loop.spawn(self._send_overview(connection, query.number, view), "make an overview")

    def _issue_address(self, connection: int, patterns: tuple[str, ...]) -> PageAddress:
        """Returns the page's address with a new key, for these namespaces or for all that the operator may see.

        A local replica opens its page now if necessary. The result is empty if this replica serves no page.
        """
        clients = self._daemon.clients
        rights = clients.rights(connection)
        if reason := _refusal_of(patterns, rights):
            return {"refused": reason}
        if self._page is None:
            if not self._daemon.options.address.is_local:
                return {}
            try:
                self._page = self._open(Address("127.0.0.1", port=0))
            except BadOptions as error:
                return {"refused": str(error)}
        certificate = self._page.certificate
        fingerprint = ""
        if certificate is not None:
            fingerprint = certificate.fingerprint  # only a self-signed one has it, and `reload` leaves that alone
            # A browser is about to connect, so pick up a renewed certificate, unless its files are just being replaced.
            with contextlib.suppress(OSError):
                certificate.reload()
        now_s = time.time()
        key = self._keys.issue(clients.proof(connection), patterns or rights.namespaces, now_s)
        ticket = self._keys.issue_ticket(key, now_s)
        return {"url": self._page.url, "key": key, "ticket": ticket, "fingerprint": fingerprint}

    async def _send_overview(self, connection: int, number: int, view: PageQuery) -> None:
        keepalive = self._loop.spawn(self._send_keepalives(connection), "keep an operator's connection alive")
        try:
            self._daemon.clients.send(connection, QueryAnswer(number, await self._overview.document(view)))
        except Exception:  # noqa: BLE001 - it must not end the replica
            log.exception("the overview cannot be made")
            self._daemon.clients.disconnect(connection, reason="")
        finally:
            keepalive.cancel()

    async def _send_keepalives(self, connection: int) -> None:
        """Runs until it is cancelled, so that the command does not time out."""
        while True:
            await asyncio.sleep(KEEPALIVE_INTERVAL_S)
            self._daemon.clients.send(connection, query_keepalive("the overview is still being made"))


def _load_certificate(address: Address, issued: Certificates | None) -> Certificate:
    """Returns the certificate for the page at `address`. Raises BadOptions if `cryptography` is missing."""
    try:
        return Certificate(issued)
    except ImportError:
        raise BadOptions(f"--page {address} is encrypted, and {NEEDED}") from None


def _refusal_of(patterns: tuple[str, ...], rights: Rights) -> str | None:
    """Why an operator with these rights gets no key for the namespace patterns; None if they get one."""
    # A pattern can be checked like a plain namespace: only a "*" in the rights matches a "*" in the pattern, so
    # rights that match the pattern's text also match every namespace that the pattern does.
    for pattern in patterns:
        if reason := rights.forbids_namespace(pattern):
            return reason
    size = sum(len(pattern.encode(errors="replace")) + 1 for pattern in patterns)  # with a byte for each length
    if size > PATTERNS_BYTES_MAX:
        return f"the namespaces of one key take {PATTERNS_BYTES_MAX} bytes at most"
    return None
