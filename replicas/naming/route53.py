# SPDX-License-Identifier: Apache-2.0
"""The zone's records in a hosted zone of Amazon's Route 53, for those whose name servers are there.

One batch of changes takes out exactly what was found and puts in what is wanted instead. Amazon refuses all of it when
something is different by then, so a leader that was replaced meanwhile cannot undo what its successor wrote.

What Amazon has is compared as text and given back as it came: other people's records may look like anything.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import dns.name

from dthreading.wire.group_ids import descends

if TYPE_CHECKING:
    from collections.abc import Iterator

    from replicas.naming.view import View
    from replicas.naming.zone import Zone

__all__ = ["NotOurs", "connect", "keep"]

KINDS: Final = ("A", "AAAA", "SRV", "TXT")
"""The record types that we keep. NS and SOA are Amazon's business."""

ATTEMPTS: Final = 8
"""How often botocore tries a request that Amazon is too busy for, after longer and longer pauses."""

TIMEOUT_S: Final = 20.0

GROUP: Final = re.compile(r'"group=([0-9a-f.]+) epoch=([0-9]+)"')
REPLICA: Final = re.compile(r'"replica=([0-9]+) address=.+"')
"""The TXT records that a group writes (see `zone`). They tell which of the other records are its own."""


class NotOurs(Exception):
    """The records cannot be kept until somebody changes something; the text is a sentence for the operator."""


Key: TypeAlias = tuple[str, str]
"""A name and a type."""

Entry: TypeAlias = dict[str, Any]
"""The records of a key, as Amazon writes them."""


def connect() -> Any:
    """What talks to Amazon: the region, credentials and endpoint are those of the environment, as for all AWS tools."""
    import boto3  # noqa: PLC0415 - 200 ms and 20 MB that only this is worth
    from botocore.config import Config  # noqa: PLC0415

    session = boto3.Session()
    # Route 53 is everywhere the same, and yet a request is signed for a region.
    return session.client(
        "route53",
        region_name=session.region_name or "us-east-1",
        config=Config(
            retries={"mode": "standard", "total_max_attempts": ATTEMPTS},
            connect_timeout=TIMEOUT_S,
            read_timeout=TIMEOUT_S,
        ),
    )


def keep(amazon: Any, hosted: str, zone: Zone, view: View) -> int:
    """Make the records what `zone` says, in the hosted zone of this name or id; how many had to be changed.

    Raises:
        NotOurs: they are somebody else's, or there is no such zone.
        BotoCoreError, ClientError: Amazon cannot be reached, or refuses.

    """
    place = _id_of(amazon, hosted)
    domain = zone.domain.to_text().lower()
    text = (domain, "TXT")
    there = {(entry["Name"].lower(), entry["Type"]): entry for entry in _listed(amazon, place, domain)}
    wanted = {
        (name.to_text().lower(), kind.name): _entry(name.to_text(), kind.name, records.ttl, set(map(str, records)))
        for name, kinds in zone.names.items()
        for kind, records in kinds.items()
        if kind.name in KINDS
    }
    texts = _values(there.get(text))
    if _is_outdated(view, domain, texts):
        return 0
    # A group needs no such record, so somebody else's stays. Ours names a member that our other one does.
    alias, members = f"_concoord._tcp.{domain}", _values(there.get((f"_dthreading._tcp.{domain}", "SRV")))
    if any(name == alias and kind != "TXT" and not _values(one) & members for (name, kind), one in there.items()):
        wanted.pop((alias, "SRV"), None)
    found = _ours(there, wanted, domain)
    if others := {value for value in texts if not GROUP.fullmatch(value) and not REPLICA.fullmatch(value)}:
        wanted[text] = _entry(*text, found[text]["TTL"], _values(wanted[text]) | others)
    changes = []
    for key in sorted(found.keys() | wanted.keys()):
        old, new = found.get(key, {}), wanted.get(key, {})
        if (old.get("TTL"), _values(old)) != (new.get("TTL"), _values(new)):
            changes += [_change("DELETE", old)] if key in found else []
            changes += [_change("CREATE", new)] if key in wanted else []
    if changes:
        amazon.change_resource_record_sets(HostedZoneId=place, ChangeBatch={"Changes": changes})
    return len(changes)


def _id_of(amazon: Any, hosted: str) -> str:
    if "." not in hosted:
        return hosted
    name = dns.name.from_text(hosted).to_text().lower()
    zones = amazon.list_hosted_zones_by_name(DNSName=name)["HostedZones"]
    ids = [zone["Id"].rpartition("/")[2] for zone in zones if zone["Name"].lower() == name]
    if not ids:
        raise NotOurs(f"Route 53 has no hosted zone {hosted}")
    if len(ids) > 1:  # a public one and a private one, say
        raise NotOurs(f"Route 53 has several hosted zones {hosted}: name one by its id, {' or '.join(ids)}")
    return str(ids[0])


def _listed(amazon: Any, place: str, domain: str) -> Iterator[Entry]:
    """The records of the domain and of all names below it, which follow it there."""
    start = {"StartRecordName": domain}
    while start:
        page = amazon.list_resource_record_sets(HostedZoneId=place, **start)
        for entry in page["ResourceRecordSets"]:
            if not f".{entry['Name']}".lower().endswith(f".{domain}"):
                return
            yield entry
        parts = [part for part in ("Name", "Type", "Identifier") if f"NextRecord{part}" in page]
        start = {f"StartRecord{part}": page[f"NextRecord{part}"] for part in parts} if page["IsTruncated"] else {}


def _is_outdated(view: View, domain: str, texts: set[str]) -> bool:
    """Whether a newer view of our group is there.

    Raises:
        NotOurs: the records are of another group.

    """
    for group, epoch in (owner.groups() for value in texts if (owner := GROUP.fullmatch(value))):
        if group != view.group and not descends(view.group, group):
            raise NotOurs(
                f"{domain} is the name of the group {group} in Route 53, and this one is {view.group}: take its"
                " records out if it is no more"
            )
        if group == view.group and int(epoch) > view.epoch:
            return True
    return False


def _ours(there: dict[Key, Entry], wanted: dict[Key, Entry], domain: str) -> dict[Key, Entry]:
    """What the group has written, and the TXT records of the domain, which it shares.

    Raises:
        NotOurs: somebody else's stand where ours are wanted.

    """
    text, service = (domain, "TXT"), (f"_dthreading._tcp.{domain}", "SRV")
    texts, keys = _values(there.get(text)), {text}
    if any(map(GROUP.fullmatch, texts)):
        named = {f"replica-{member[1]}.{domain}" for value in texts if (member := REPLICA.fullmatch(value))}
        # A member with a full name of its own has none here.
        used = {value.split()[-1] for value in _values(there.get(service))} | {name for name, _ in wanted}
        keys |= {key for key in wanted if key[1] == "SRV"}
        keys |= {service, *((name, kind) for name in (domain, *named & used) for kind in ("A", "AAAA"))}
    ours = {}
    names = {name for name, _ in wanted}
    for (name, kind), entry in there.items():
        if (name, kind) in keys and "ResourceRecords" in entry and "SetIdentifier" not in entry:
            ours[name, kind] = entry
        elif (name, kind) in wanted or (name in names and kind in {"A", "AAAA", "CNAME"}):
            raise NotOurs(
                f"{name} has {kind} records in Route 53 that no group made: take them out, or another --domain"
            )
    return ours


def _values(entry: Entry | None) -> set[str]:
    return {record["Value"] for record in (entry or {}).get("ResourceRecords", ())}


def _entry(name: str, kind: str, lives_s: int, values: set[str]) -> Entry:
    records = [{"Value": value} for value in sorted(values)]
    return {"Name": name, "Type": kind, "TTL": lives_s, "ResourceRecords": records}


def _change(action: str, entry: Entry) -> dict[str, Any]:
    return {"Action": action, "ResourceRecordSet": entry}
