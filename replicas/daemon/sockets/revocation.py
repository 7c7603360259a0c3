# SPDX-License-Identifier: Apache-2.0
"""Closes connections whose secret was replaced, or whose grant is revoked or expired.

They are closed one at a time, since each client or peer reconnects at once with what its own file holds by then. No
call fails.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from dthreading.wire.admin.problems import ENDS_SOON_S
from replicas.daemon.process.log_output import log
from replicas.daemon.sockets.clients import Clients
from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Revocation"]

POLL_S: Final = 1.0
"""How often the files are checked for changes. Changing them on all hosts takes longer."""

PACE_S: Final = 0.005
"""The pause between two closed connections. A client's reconnect costs 0.4 ms of encryption."""


DAY_S: Final = 86400.0


class Revocation:
    """The periodic check. It also warns of credentials that expire soon."""

    def __init__(self, credentials: Credentials, clients: Clients, loop: asyncio.AbstractEventLoop) -> None:
        self._credentials = credentials
        self._clients = clients
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._is_closing = False
        self._next_warning_s = 0.0
        self._warned: dict[str, float] = {}
        """The notices of grants that were logged, and when."""

    def start(self) -> None:
        if self._credentials.keys is not None:
            self._timer = self._loop.call_later(POLL_S, self._check)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        credentials = self._credentials
        if news := credentials.reload():
            log.info("%s", news)
            self._is_closing = True
            self._next_warning_s = 0.0
        self._warn_of_certificate(time.time())
        if self._clients.has_expiring_grants and not self._is_closing:
            self._warn_of_grants(time.time())
        if self._is_closing or self._clients.has_expiring_grants:
            self._is_closing = self._clients.end_outdated(time.time())
        self._timer = self._loop.call_later(PACE_S if self._is_closing else POLL_S, self._check)

    def _warn_of_grants(self, now_s: float) -> None:
        """Once a day for each grant in use that expires soon: a program that stays connected would not warn again."""
        self._warned = {notice: at for notice, at in self._warned.items() if now_s < at + DAY_S}
        for grant, user in self._clients.grants().items():
            if (notice := grant.notice(now_s)) and notice not in self._warned:
                self._warned[notice] = now_s
                log.warning("%s; %s uses it", notice, user)

    def _warn_of_certificate(self, now_s: float) -> None:
        """Once a day, when the issued certificate expires soon."""
        ends_s = self._credentials.ends_s
        if now_s > ends_s - ENDS_SOON_S and now_s >= self._next_warning_s:
            self._next_warning_s = now_s + DAY_S
            when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(ends_s))
            log.warning("the certificate of this replica ends on %s: put a new one in its place (--tls-cert)", when)
