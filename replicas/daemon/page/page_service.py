# SPDX-License-Identifier: Apache-2.0
"""The daemon's entry to this package: opens the page's port, and answers the queries `page`, `overview` and `trace`."""

from __future__ import annotations

import contextlib
import functools
import time
from typing import TYPE_CHECKING, Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.auth.certificates import NEEDED
from dthreading.wire.messages import Query, QueryAnswer
from replicas.daemon.page.overview import Overview, PageQuery
from replicas.daemon.page.page_keys import PageKeys
from replicas.daemon.page.page_server import PageServer
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets import listener
from replicas.machine.reports.trace_recorder import Recording

if TYPE_CHECKING:
    import asyncio

    from replicas.daemon.health_check import HealthCheck
    from replicas.daemon.page.certificate import Certificate
    from replicas.daemon.server import Daemon
    from replicas.replica.core import Replica

__all__ = ["PageService"]

RECORDINGS_MAX: Final = 8
"""The most traces at one time: each inspects its object after every entry."""

PATTERNS_BYTES_MAX: Final = 1000
"""The most bytes of namespace patterns in one key, which has to fit a request."""


class PageService:
    """Serves the page. A group on one machine needs no option: its page is opened on loopback on demand."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._daemon = daemon
        self._loop = daemon.loop
        self._overview = Overview(daemon, health)
        self._keys = PageKeys(daemon.credentials)
        self._server: PageServer | None = None
        self._certificate: Certificate | None = None
        self._url = ""
        self._opening: asyncio.Task[None] | None = None
        self._recordings: dict[int, Recording] = {}

    def start(self) -> None:
        """Opens the page's port, if the options name one.

        Raises:
            BadOptions: it cannot be served.

        """
        if self._daemon.options.page is not None:
            self._open(self._daemon.options.page)

    def close(self) -> None:
        self._overview.close()
        if self._server is not None:
            self._server.close()

    def _open(self, address: Address) -> None:
        options = self._daemon.options
        if not address.is_local:
            from replicas.daemon.page.certificate import Certificate  # noqa: PLC0415 - `ssl` takes long

            try:
                self._certificate = Certificate(options.certificates)
            except ImportError:
                raise BadOptions(f"--page {address} is encrypted, and {NEEDED}") from None
        socket_, tls = listener.bind("--page", address), self._certificate.context if self._certificate else None
        socket_.listen()
        host = address.host
        if host in {"0.0.0.0", "::"}:  # noqa: S104 - all of this machine's
            host = options.address.host or "localhost"
        self._url = f"{'https' if tls else 'http'}://{Address(host, socket_.getsockname()[1])}/"
        self._server = PageServer(self._overview, self._keys, (host, options.address.host or host), tls)
        self._opening = self._loop.spawn(self._server.open(socket_), "open the page")
        log.info("the page is at %s; `dthreading page` opens it", self._url)

    def asked(self, connection: int, query: Query, core: Replica) -> None:
        """Answers one of the three queries.

        Raises:
            ProtocolError: the arguments are invalid.

        """
        clients = self._daemon.clients
        match query.name, query.arguments:
            case "page", patterns if all(type(pattern) is str for pattern in patterns):
                clients.send(connection, QueryAnswer(query.number, self._address(connection, patterns)))
            case "overview", (str(part),):
                view = PageQuery(part, clients.rights(connection).namespaces)
                self._loop.spawn(self._send_overview(connection, query.number, view), "make an overview")
            case "trace", (str(namespace), str(name)):
                clients.send(connection, QueryAnswer(query.number, self._record(connection, core, namespace, name)))
            case _:
                raise ProtocolError(f"{query.name} does not take these arguments")

    def _address(self, connection: int, patterns: tuple[str, ...]) -> dict[str, Any]:
        """The page's address with a key, for these namespaces or for all that the operator may see."""
        clients, own = self._daemon.clients, self._daemon.options.address
        rights = clients.rights(connection)
        # A "*" in a requested pattern matches only a "*" in the rights, so a pattern covered as text is covered.
        if why := next(filter(None, map(rights.forbids_namespace, patterns)), ""):
            return {"refused": why}
        if len("".join(patterns).encode(errors="replace")) + len(patterns) > PATTERNS_BYTES_MAX:
            return {"refused": f"the namespaces of one key take {PATTERNS_BYTES_MAX} bytes at most"}
        if self._server is None and own.is_local:
            try:
                self._open(Address("127.0.0.1", 0))
            except BadOptions as error:
                return {"refused": str(error)}
        if self._server is None:
            return {}
        if self._certificate is not None:
            with contextlib.suppress(OSError):  # in the middle of being copied
                self._certificate.renew()
        key = self._keys.make(*clients.proof(connection), patterns or rights.namespaces, time.time())
        fingerprint = self._certificate.fingerprint if self._certificate else ""
        return {"url": self._url, "key": key, "ticket": self._keys.ticket(key, time.time()), "fingerprint": fingerprint}

    async def _send_overview(self, connection: int, number: int, view: PageQuery) -> None:
        try:
            self._daemon.clients.send(connection, QueryAnswer(number, await self._overview.document(view)))
        except Exception:  # noqa: BLE001 - it must not end the replica
            log.exception("the overview cannot be made")
            self._daemon.clients.disconnect(connection, "")

    def _record(self, connection: int, core: Replica, namespace: str, name: str) -> dict[str, Any]:
        """A connection's first query starts the recording; each query returns what was recorded since the last."""
        now_us, is_first = time.monotonic_ns() // 1000, connection not in self._recordings
        if is_first:
            if why := self._daemon.clients.rights(connection).forbids_namespace(namespace):
                return {"refused": why}
            if len(self._recordings) >= RECORDINGS_MAX:
                return {"refused": f"{RECORDINGS_MAX} objects are being recorded already (RECORDINGS_MAX)"}
            self._recordings[connection] = Recording(namespace, name)
            core.after_entry = functools.partial(self._record_entry, core)
        recording = self._recordings[connection]
        recording.on_applied(core.machine, now_us)
        taken = recording.take()
        if is_first:  # add how long the present holders and waiters have been there
            aged = [dict(change) for change in taken["changes"]]
            core.observer().complete(aged)
            taken["changes"] = [change | age for change, age in zip(taken["changes"], aged, strict=True)]
        return taken | {"now_us": now_us}

    def _record_entry(self, core: Replica) -> None:
        now_us = time.monotonic_ns() // 1000
        for recording in self._recordings.values():
            recording.on_applied(core.machine, now_us)

    def gone(self, connection: int) -> None:
        """That connection has ended, and with it its recording."""
        if self._recordings.pop(connection, None) and not self._recordings and self._daemon.core is not None:
            self._daemon.core.after_entry = None
