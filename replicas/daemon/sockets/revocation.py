# SPDX-License-Identifier: Apache-2.0
"""Closes connections whose secret was replaced, or whose grant is revoked or expired.

One connection after the other, since each client comes back at once, with what its own file holds by then, and no call
fails. With the links between replicas it is the same.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from dthreading.wire.worries import ENDS_SOON_S
from replicas.daemon.log_output import log

if TYPE_CHECKING:
    import asyncio

    from replicas.daemon.sockets.clients import Clients
    from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Revocation"]

LOOK_S: Final = 1.0
"""How often the file is looked at: whoever changes it on all hosts takes longer."""

PACE_S: Final = 0.005
"""From one connection that is ended to the next. A client that comes back costs 0.4 ms of encryption."""


DAY_S: Final = 86400.0


class Revocation:
    """See above."""

    def __init__(self, credentials: Credentials, clients: Clients, loop: asyncio.AbstractEventLoop) -> None:
        self._credentials = credentials
        self._clients = clients
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._is_at_it = False
        self._told_until_s = 0.0
        self._announced: dict[str, float] = {}
        """The notices of grants that were logged, and when."""

    def start(self) -> None:
        """Look from now on, if there is a file."""
        if self._credentials.keys is not None:
            self._timer = self._loop.call_later(LOOK_S, self._look)

    def close(self) -> None:
        """Look no more."""
        if self._timer is not None:
            self._timer.cancel()

    def _look(self) -> None:
        credentials = self._credentials
        if news := credentials.renewed():
            log.info("%s", news)
            self._is_at_it = True
            self._told_until_s = 0.0
        self._tell_end(time.time())
        if self._clients.may_end and not self._is_at_it:
            self._announce_grants(time.time())
        if self._is_at_it or self._clients.may_end:
            self._is_at_it = self._clients.end_outdated(time.time())
        self._timer = self._loop.call_later(PACE_S if self._is_at_it else LOOK_S, self._look)

    def _announce_grants(self, now_s: float) -> None:
        """Once a day for each that is in use and about to end: a program that stays connected does not say it again."""
        self._announced = {notice: at for notice, at in self._announced.items() if now_s < at + DAY_S}
        for grant, user in self._clients.grants().items():
            if (notice := grant.notice(now_s)) and notice not in self._announced:
                self._announced[notice] = now_s
                log.warning("%s; %s uses it", notice, user)

    def _tell_end(self, now_s: float) -> None:
        """Once a day, when the certificate that was issued is about to end."""
        ends_s = self._credentials.ends_s
        if now_s > ends_s - ENDS_SOON_S and now_s >= self._told_until_s:
            self._told_until_s = now_s + DAY_S
            when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(ends_s))
            log.warning("the certificate of this replica ends on %s: put a new one in its place (--tls-cert)", when)
