# SPDX-License-Identifier: Apache-2.0
"""Writes the zone's records to a hosted zone in Amazon Route 53.

One change batch deletes exactly the records that were read, and creates the wanted ones. Route 53 rejects the whole
batch if any has changed meanwhile, so a deposed leader cannot undo what its successor wrote.

Existing records are compared as text and passed back unparsed: other people's records may look like anything.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

import dns.name

from dthreading.wire.group_ids import descends
from replicas.dns.view import View
from replicas.dns.zone import Zone

__all__ = ["ZoneConflict", "connect", "sync"]

KINDS: Final = ("A", "AAAA", "SRV", "TXT")
"""The record types that we manage. NS and SOA are Amazon's."""

ATTEMPTS: Final = 8
"""How often botocore tries a throttled request, with growing pauses."""

TIMEOUT_S: Final = 20.0

GROUP: Final = re.compile(r'"group=([0-9a-f.]+) epoch=([0-9]+)"')
REPLICA: Final = re.compile(r'"replica=([0-9]+) address=.+"')
"""The TXT records that a group writes (see `zone`). They tell which of the other records are its own."""


class ZoneConflict(Exception):
    """The records cannot be synced until an operator changes something; the text says what."""


Key: TypeAlias = tuple[str, str]
"""A name and a type."""

Entry: TypeAlias = dict[str, Any]
"""The records of a key, as Amazon writes them."""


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
    """Makes the records in the hosted zone of this name or id match `zone`. Returns the number of changes.

    Raises:
        ZoneConflict: they are somebody else's, or there is no such zone.
        BotoCoreError, ClientError: Amazon cannot be reached, or refuses.

    """
    zone_id = _id_of(client, hosted)
    domain = zone.domain.to_text().lower()
    text = (domain, "TXT")
    existing = {(entry["Name"].lower(), entry["Type"]): entry for entry in _listed(client, zone_id, domain)}
    wanted = {
        (name.to_text().lower(), kind.name): _entry(name.to_text(), kind.name, records.ttl, set(map(str, records)))
        for name, kinds in zone.names.items()
        for kind, records in kinds.items()
        if kind.name in KINDS
    }
    texts = _values(existing.get(text))
    if _is_outdated(view, domain, texts):
        return 0
    # ConCoord's alias is optional, so a foreign record there stays. Ours shares a target with our main SRV record.
    alias, members = f"_concoord._tcp.{domain}", _values(existing.get((f"_dthreading._tcp.{domain}", "SRV")))
    if any(name == alias and kind != "TXT" and not _values(one) & members for (name, kind), one in existing.items()):
        wanted.pop((alias, "SRV"), None)
    found = _ours(existing, wanted, domain)
    if others := {value for value in texts if not GROUP.fullmatch(value) and not REPLICA.fullmatch(value)}:
        wanted[text] = _entry(*text, found[text]["TTL"], _values(wanted[text]) | others)
    changes = []
    for key in sorted(found.keys() | wanted.keys()):
        old, new = found.get(key, {}), wanted.get(key, {})
        if (old.get("TTL"), _values(old)) != (new.get("TTL"), _values(new)):
            changes += [_change("DELETE", old)] if key in found else []
            changes += [_change("CREATE", new)] if key in wanted else []
    if changes:
        client.change_resource_record_sets(HostedZoneId=zone_id, ChangeBatch={"Changes": changes})
    return len(changes)


def _id_of(client: Any, hosted: str) -> str:
    if "." not in hosted:
        return hosted
    name = dns.name.from_text(hosted).to_text().lower()
    zones = client.list_hosted_zones_by_name(DNSName=name)["HostedZones"]
    ids = [zone["Id"].rpartition("/")[2] for zone in zones if zone["Name"].lower() == name]
    if not ids:
        raise ZoneConflict(f"Route 53 has no hosted zone {hosted}")
    if len(ids) > 1:  # a public one and a private one, say
        raise ZoneConflict(f"Route 53 has several hosted zones {hosted}: name one by its id, {' or '.join(ids)}")
    return str(ids[0])


def _listed(client: Any, zone_id: str, domain: str) -> Iterator[Entry]:
    """The records of the domain and of all names below it, which Route 53 lists right after it."""
    start = {"StartRecordName": domain}
    while start:
        page = client.list_resource_record_sets(HostedZoneId=zone_id, **start)
        for entry in page["ResourceRecordSets"]:
            if not f".{entry['Name']}".lower().endswith(f".{domain}"):
                return
            yield entry
        parts = [part for part in ("Name", "Type", "Identifier") if f"NextRecord{part}" in page]
        start = {f"StartRecord{part}": page[f"NextRecord{part}"] for part in parts} if page["IsTruncated"] else {}


def _is_outdated(view: View, domain: str, texts: set[str]) -> bool:
    """Whether the records are from a newer epoch of our group.

    Raises:
        ZoneConflict: the records are of another group.

    """
    for group, epoch in (owner.groups() for value in texts if (owner := GROUP.fullmatch(value))):
        if group != view.group and not descends(view.group, group):
            raise ZoneConflict(
                f"{domain} is the name of the group {group} in Route 53, and this one is {view.group}: take its"
                " records out if it is no more"
            )
        if group == view.group and int(epoch) > view.epoch:
            return True
    return False


def _ours(existing: dict[Key, Entry], wanted: dict[Key, Entry], domain: str) -> dict[Key, Entry]:
    """What the group has written, and the TXT records of the domain, which it shares.

    Raises:
        ZoneConflict: foreign records are in the place of ours.

    """
    text, service = (domain, "TXT"), (f"_dthreading._tcp.{domain}", "SRV")
    texts, keys = _values(existing.get(text)), {text}
    if any(map(GROUP.fullmatch, texts)):
        named = {f"replica-{member[1]}.{domain}" for value in texts if (member := REPLICA.fullmatch(value))}
        # A member with a full name of its own has none here.
        used = {value.split()[-1] for value in _values(existing.get(service))} | {name for name, _ in wanted}
        keys |= {(name, kind) for name, kind in wanted if kind == "SRV"}
        keys |= {service, *((name, kind) for name in (domain, *named & used) for kind in ("A", "AAAA"))}
    ours = {}
    names = {name for name, _ in wanted}
    for (name, kind), entry in existing.items():
        if (name, kind) in keys and "ResourceRecords" in entry and "SetIdentifier" not in entry:
            ours[name, kind] = entry
        elif (name, kind) in wanted or (name in names and kind in {"A", "AAAA", "CNAME"}):
            raise ZoneConflict(
                f"{name} has {kind} records in Route 53 that no group made: take them out, or another --domain"
            )
    return ours


def _values(entry: Entry | None) -> set[str]:
    return {record["Value"] for record in (entry or {}).get("ResourceRecords", ())}


def _entry(name: str, kind: str, ttl_s: int, values: set[str]) -> Entry:
    records = [{"Value": value} for value in sorted(values)]
    return {"Name": name, "Type": kind, "TTL": ttl_s, "ResourceRecords": records}


def _change(action: str, entry: Entry) -> dict[str, Any]:
    return {"Action": action, "ResourceRecordSet": entry}
