# SPDX-License-Identifier: Apache-2.0
"""Keeps the group's records in a hosted zone of Amazon Route 53.

Only the leader writes the records. `Route53Sync` calls `sync` after each change of the members, and periodically.

A leader may be deposed between reading the records and writing them, and must not then undo what its successor has
written. So one change batch deletes exactly the records that were read, and creates the wanted ones. Route 53 rejects
the whole batch if any of them has changed meanwhile.

`client` is typed `Any` because boto3 generates its class at run time.
"""

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from typing import Any, Final

import dns.name

from replicas.dns.route53_changes import RecordSet, ZoneConflict, plan_changes
from replicas.dns.view import View
from replicas.dns.zone import Zone

# --- one sync

ATTEMPTS: Final = 8
"""How often botocore tries a throttled request, with growing pauses."""

TIMEOUT_S: Final = 20.0
"""How long each attempt may take to connect, and to read."""


def connect() -> Any:
    """A Route 53 client. Region, credentials and endpoint come from the environment, as for all AWS tools."""
    import boto3  # noqa: PLC0415 - takes 200 ms and 20 MB
    from botocore.config import Config  # noqa: PLC0415

    session = boto3.Session()
    # Route 53 is global, but a request is still signed for a region.
    return session.client(
        "route53",
        region_name=session.region_name or "us-east-1",
        config=Config(
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            connect_timeout=TIMEOUT_S,
            read_timeout=TIMEOUT_S,
        ),
    )


def sync(client: Any, hosted: str, zone: Zone, view: View) -> int:
    """Makes the records in Route 53 match `zone`, and returns the number of changes.

    `hosted` is the hosted zone's name or id. Nothing is changed if the records are of a later epoch than `view`.

    Raises:
        ZoneConflict: somebody else's records are in the way, or there is no such hosted zone.
        BotoCoreError, ClientError: Amazon cannot be reached, or refuses.

    """
    zone_id = _zone_id(client, hosted)
    domain = zone.domain.to_text().lower()
    _check_not_delegated(client, zone_id, domain)
    changes = plan_changes(_list_records(client, zone_id, domain), zone, view)
    if changes:
        client.change_resource_record_sets(HostedZoneId=zone_id, ChangeBatch={"Changes": changes})
    return len(changes)


def _zone_id(client: Any, hosted: str) -> str:
    """The id of the hosted zone with this name or id. Only names contain a dot."""
    if "." not in hosted:
        return hosted
    name = dns.name.from_text(hosted).to_text().lower()
    zones = client.list_hosted_zones_by_name(DNSName=name)["HostedZones"]
    ids = [zone["Id"].split("/")[-1] for zone in zones if zone["Name"].lower() == name]  # from "/hostedzone/ID"
    if not ids:
        raise ZoneConflict(f"Route 53 has no hosted zone {hosted}")
    if len(ids) > 1:  # a public one and a private one, say
        raise ZoneConflict(f"Route 53 has several hosted zones {hosted}: name one by its id, {' or '.join(ids)}")
    return str(ids[0])


def _check_not_delegated(client: Any, zone_id: str, domain: str) -> None:
    """Raises ZoneConflict if the domain, or a name between it and the zone's apex, is delegated to other name servers.

    Resolvers would follow that delegation, and never see our records. `plan_changes` checks the names below the domain.
    """
    name = domain
    while name:
        kinds = set()
        for entry in _list_records(client, zone_id, name):
            if entry["Name"].lower() != name:
                break
            kinds.add(entry["Type"])
        if "SOA" in kinds:  # the apex, whose NS records are Route 53's own
            return
        if "NS" in kinds:
            raise ZoneConflict(
                f"{name} has NS records in Route 53, which delegate {domain} to other name servers: set --route53 to"
                " the hosted zone that they lead to, delete them, or choose another --domain"
            )
        name = name.partition(".")[2]


def _list_records(client: Any, zone_id: str, domain: str) -> Iterator[RecordSet]:
    """The records of the domain and of all names below it, which Route 53 lists right after it."""
    start = {"StartRecordName": domain}
    while start:  # where the next page begins
        page = client.list_resource_record_sets(HostedZoneId=zone_id, **start)
        for entry in page["ResourceRecordSets"]:
            if not f".{entry['Name']}".lower().endswith(f".{domain}"):
                return
            yield entry
        if not page["IsTruncated"]:
            return
        parts = [part for part in ("Name", "Type", "Identifier") if f"NextRecord{part}" in page]
        start = {f"StartRecord{part}": page[f"NextRecord{part}"] for part in parts}


# --- when to sync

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
                self._client = await asyncio.to_thread(connect)
            change_count = await asyncio.to_thread(sync, self._client, self._hosted, zone, view)
        except Exception as error:  # noqa: BLE001 - boto3's errors have no common base, and all are retried
            self._client = None  # a client looks for credentials only once, and they may have appeared since
            self._backoff_s = min(2 * self._backoff_s, BACKOFF_MAX_S)
            log.warning("the records in Route 53 cannot be synced: %s; retrying in %g s", error, self._backoff_s)
            return self._backoff_s
        self._backoff_s = INTERVAL_MIN_S
        if change_count:
            log.info("Route 53 has the members of epoch %d now", view.epoch)
        return CHECK_S
