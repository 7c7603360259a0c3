# SPDX-License-Identifier: Apache-2.0
"""Decides when the leader syncs the records in Route 53: after each change, and periodically."""

import asyncio
import contextlib
import logging
from typing import Final

from replicas.dns import route53
from replicas.dns.view import View
from replicas.dns.zone import Zone

__all__ = ["Route53Sync"]

log = logging.getLogger("dthreading.naming")

INTERVAL_MIN_S: Final = 2.0
"""The least time between two syncs. Each takes about five requests, and an account may make five a second."""

CHECK_S: Final = 600.0
"""The interval of syncs without a change, which repair what somebody else has edited."""

BACKOFF_MAX_S: Final = 300.0
"""The longest pause after failures, each of which doubles it."""


class Route53Sync:
    """Keeps the records in one hosted zone.

    Args:
        hosted: the hosted zone's name or id.

    """

    def __init__(self, hosted: str) -> None:
        self._hosted = hosted
        self._wanted: tuple[Zone, View] | None = None
        """The zone to publish and the view that it was made from; None while this replica does not lead."""
        self._changed = asyncio.Event()
        self._client: object = None
        """The boto3 client; None before the first sync and after a failure."""
        self._backoff_s = INTERVAL_MIN_S

    def update(self, zone: Zone, view: View) -> None:
        """Takes the present zone and view. Only the leader syncs them."""
        wanted = (zone, view) if view.leads else None
        if wanted != self._wanted:
            self._wanted = wanted
            self._changed.set()

    async def run(self) -> None:
        """Syncs after each change and at intervals, until it is cancelled."""
        while True:
            self._changed.clear()
            pause_s = CHECK_S
            if self._wanted is not None:
                zone, view = self._wanted
                pause_s = await self._sync(zone, view)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), pause_s)
            await asyncio.sleep(INTERVAL_MIN_S)

    async def _sync(self, zone: Zone, view: View) -> float:
        """Syncs once. Returns the seconds until the next sync is due if nothing changes."""
        try:
            if self._client is None:
                self._client = await asyncio.to_thread(route53.connect)
            change_count = await asyncio.to_thread(route53.sync, self._client, self._hosted, zone, view)
        except Exception as error:  # noqa: BLE001 - boto3's errors have no common base, and all are retried
            self._client = None  # a client looks for credentials only once, and they may have appeared since
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_MAX_S)
            log.warning("the records in Route 53 cannot be synced: %s; again in %g s", error, self._backoff_s)
            return self._backoff_s
        self._backoff_s = INTERVAL_MIN_S
        if change_count:
            log.info("Route 53 has the members of epoch %d now", view.epoch)
        return CHECK_S
