# SPDX-License-Identifier: Apache-2.0
"""Writes the zone's records to a hosted zone in Amazon Route 53.

One change batch deletes exactly the records that were read, and creates the wanted ones. Route 53 rejects the whole
batch if any has changed meanwhile, so a deposed leader cannot undo what its successor wrote.

Existing records are compared as text and passed back unparsed: other people's records may look like anything. Below,
`existing` is what Route 53 has under the domain, `ours` is the part of it that the group may change, and `wanted` is
what the group should have. `client` is typed `Any` because boto3 generates its class at run time.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, TypedDict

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
"""How long each attempt may take to connect, and to read."""

GROUP_TXT: Final = re.compile(r'"group=([0-9a-f.]+) epoch=([0-9]+)"')
REPLICA_TXT: Final = re.compile(r'"replica=(?P<id>[0-9]+) address=.+"')
"""The TXT records that a group writes (see `zone`). They tell which of the other records are its own."""


class ZoneConflict(Exception):
    """The records cannot be synced until an operator changes something; the text says what."""


class _Key(NamedTuple):
    """Identifies a record set."""

    name: str
    """Absolute, and in lower case."""
    kind: str


class RecordSet(TypedDict, total=False):
    """The records of one name and type, in the format of Amazon's API. Foreign ones may have further fields."""

    Name: str
    Type: str
    TTL: int
    ResourceRecords: list[dict[str, str]]
    SetIdentifier: str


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
    existing = {_Key(entry["Name"].lower(), entry["Type"]): entry for entry in _list_records(client, zone_id, domain)}
    wanted = _record_sets(zone)
    texts = _values(existing.get(_Key(domain, "TXT")))
    if _is_outdated(view, domain, texts):
        return 0
    # The SRV record is repeated under the name that ConCoord's users look up, unless somebody else uses that name.
    alias = f"_concoord._tcp.{domain}"
    if _has_foreign_alias(existing, alias, domain):
        wanted.pop(_Key(alias, "SRV"), None)
    ours = _own_records(existing, wanted, domain)
    _keep_foreign_texts(wanted, ours, domain, texts)
    changes = list(_changes(ours, wanted))
    if changes:
        client.change_resource_record_sets(HostedZoneId=zone_id, ChangeBatch={"Changes": changes})
    return len(changes)


def _record_sets(zone: Zone) -> dict[_Key, RecordSet]:
    """The zone's records of the types that we manage."""
    entries = {}
    for dns_name, kinds in zone.names.items():
        name = dns_name.to_text()
        for kind, records in kinds.items():
            if kind.name in KINDS:
                key = _Key(name.lower(), kind.name)
                entries[key] = _record_set(name, kind.name, records.ttl, set(map(str, records)))
    return entries


def _service_key(domain: str) -> _Key:
    """The key of the SRV record by which clients find the group."""
    return _Key(f"_dthreading._tcp.{domain}", "SRV")


def _has_foreign_alias(existing: dict[_Key, RecordSet], alias: str, domain: str) -> bool:
    """Whether somebody else has a record of that name. Ours shares a target with our main SRV record."""
    our_targets = _values(existing.get(_service_key(domain)))
    entries = [entry for key, entry in existing.items() if key.name == alias and key.kind != "TXT"]
    return any(our_targets.isdisjoint(_values(entry)) for entry in entries)


def _keep_foreign_texts(
    wanted: dict[_Key, RecordSet], ours: dict[_Key, RecordSet], domain: str, texts: set[str]
) -> None:
    """Adds to `wanted` those of the domain's `texts` that others have written: all TXT records form one set."""
    foreign = {text for text in texts if not GROUP_TXT.fullmatch(text) and not REPLICA_TXT.fullmatch(text)}
    if foreign:
        key = _Key(domain, "TXT")
        wanted[key] = _record_set(domain, "TXT", ours[key]["TTL"], _values(wanted[key]) | foreign)


def _changes(ours: dict[_Key, RecordSet], wanted: dict[_Key, RecordSet]) -> Iterator[dict[str, object]]:
    """Yields the deletions and creations that turn `ours` into `wanted`."""
    for key in sorted(ours.keys() | wanted.keys()):
        old = ours.get(key, {})
        new = wanted.get(key, {})
        if old.get("TTL") == new.get("TTL") and _values(old) == _values(new):
            continue
        if key in ours:
            yield {"Action": "DELETE", "ResourceRecordSet": old}
        if key in wanted:
            yield {"Action": "CREATE", "ResourceRecordSet": new}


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


def _is_outdated(view: View, domain: str, texts: set[str]) -> bool:
    """Whether the records are from a newer epoch of our group.

    Raises:
        ZoneConflict: the records are of another group.

    """
    for text in texts:
        match = GROUP_TXT.fullmatch(text)
        if match is None:
            continue
        group, epoch = match.groups()
        if group != view.group and not descends(view.group, group):
            raise ZoneConflict(
                f"{domain} is the name of the group {group} in Route 53, and this one is {view.group}: delete the"
                " records if that group no longer exists"
            )
        if group == view.group and int(epoch) > view.epoch:
            return True
    return False


def _own_records(existing: dict[_Key, RecordSet], wanted: dict[_Key, RecordSet], domain: str) -> dict[_Key, RecordSet]:
    """What the group has written, and the TXT records of the domain, which it shares.

    Raises:
        ZoneConflict: foreign records are in the place of ours.

    """
    own_keys = _own_keys(existing, wanted, domain)
    ours = {}
    wanted_names = {key.name for key in wanted}
    for key, entry in existing.items():
        name, kind = key
        is_simple = "ResourceRecords" in entry and "SetIdentifier" not in entry  # no alias, and no routing policy
        redirects_our_name = name in wanted_names and kind in {"A", "AAAA", "CNAME"}
        if key in own_keys and is_simple:
            ours[key] = entry
        elif key in wanted or redirects_our_name:
            raise ZoneConflict(
                f"{name} has {kind} records in Route 53 that no group made: delete them, or choose another --domain"
            )
    return ours


def _own_keys(existing: dict[_Key, RecordSet], wanted: dict[_Key, RecordSet], domain: str) -> set[_Key]:
    """The keys under which the group may have written, going by its TXT records."""
    keys = {_Key(domain, "TXT")}
    texts = _values(existing.get(_Key(domain, "TXT")))
    if not any(map(GROUP_TXT.fullmatch, texts)):
        return keys
    service = _service_key(domain)
    keys.add(service)
    keys.update(key for key in wanted if key.kind == "SRV")  # with the alias, unless `sync` has found it foreign

    replica_names = {f"replica-{match['id']}.{domain}" for match in map(REPLICA_TXT.fullmatch, texts) if match}
    # A member with a fully qualified host name gets no `replica-N` record, so such a record is ours only if it is
    # wanted now, or is the target (the last field) of one of our SRV records.
    used_names = {value.split()[-1] for value in _values(existing.get(service))}
    used_names.update(key.name for key in wanted)
    for name in {domain} | (replica_names & used_names):
        keys |= {_Key(name, "A"), _Key(name, "AAAA")}
    return keys


def _values(entry: RecordSet | None) -> set[str]:
    if entry is None:
        return set()
    return {record["Value"] for record in entry.get("ResourceRecords", ())}


def _record_set(name: str, kind: str, ttl_s: int, values: set[str]) -> RecordSet:
    records = [{"Value": value} for value in sorted(values)]
    return {"Name": name, "Type": kind, "TTL": ttl_s, "ResourceRecords": records}
