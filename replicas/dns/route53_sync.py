# SPDX-License-Identifier: Apache-2.0
"""Decides when the leader syncs the records in Route 53: after each change, and periodically."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import Any, Final

from replicas.dns import route53
from replicas.dns.view import View
from replicas.dns.zone import Zone

__all__ = ["Route53Sync"]

log = logging.getLogger("dthreading.naming")

INTERVAL_MIN_S: Final = 2.0
"""The least time between two syncs. Each takes three requests, and an account may make five a second."""

CHECK_S: Final = 600.0
"""The interval of syncs without a change, which repair what somebody else has edited."""

BACKOFF_MAX_S: Final = 300.0
"""The longest pause after failures, each of which doubles it."""


class Route53Sync:
    """Keeps the records in one hosted zone.

    Args:
        hosted: its name or id.

    """

    def __init__(self, hosted: str) -> None:
        self._hosted = hosted
        self._wanted: tuple[Zone, View] | None = None
        self._changed = asyncio.Event()

    def update(self, zone: Zone, view: View) -> None:
        """Takes the present zone and view. Only the leader syncs them."""
        wanted = (zone, view) if view.leads else None
        if wanted != self._wanted:
            self._wanted = wanted
            self._changed.set()

    async def run(self) -> None:
        """Runs until it is cancelled."""
        client: Any = None
        backoff_s = INTERVAL_MIN_S
        while True:
            self._changed.clear()
            pause_s = CHECK_S
            wanted = self._wanted
            if wanted is not None:
                zone, view = wanted
                try:
                    client = client or await asyncio.to_thread(route53.connect)
                    count = await asyncio.to_thread(route53.sync, client, self._hosted, zone, view)
                    backoff_s = INTERVAL_MIN_S
                    if count:
                        log.info("Route 53 has the members of epoch %d now", view.epoch)
                except Exception as error:  # noqa: BLE001 - any error is logged and retried
                    client = None  # it looks for credentials only once, and they may have appeared since
                    pause_s = backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)
                    log.warning("the records in Route 53 are not kept: %s; again in %g s", error, backoff_s)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), pause_s)
            await asyncio.sleep(INTERVAL_MIN_S)
