# SPDX-License-Identifier: Apache-2.0
"""Works out which records to delete and create in Route 53, without touching other people's. No I/O.

Existing records are compared as text and passed back unparsed: other people's records may look like anything. Below,
`existing` is what Route 53 has under the domain, `ours` is the part of it that the group may change, and `wanted` is
what the group should have.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final, Literal, NamedTuple, TypedDict

from dthreading.wire.group_ids import descends
from replicas.dns.view import View
from replicas.dns.zone import Zone

__all__ = ["RecordChange", "RecordSet", "ZoneConflict", "plan_changes"]

KINDS: Final = ("A", "AAAA", "SRV", "TXT")
"""The record types that we manage. NS and SOA are Amazon's."""

GROUP_TXT: Final = re.compile(r'"group=(?P<group>[0-9a-f.]+) epoch=(?P<epoch>[0-9]+)"')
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


class RecordChange(TypedDict):
    """One element of a change batch, in the format of Amazon's API."""

    Action: Literal["CREATE", "DELETE"]
    ResourceRecordSet: RecordSet


def plan_changes(listed: Iterable[RecordSet], zone: Zone, view: View) -> list[RecordChange]:
    """The changes that make the `listed` records match `zone`; none if they are of a later epoch than `view`.

    Raises:
        ZoneConflict: somebody else's records are in the way.

    """
    existing = _ExistingRecords(zone.domain.to_text().lower(), listed)
    for group, epoch in existing.claims:
        _check_group(existing.domain, group, view)
        if group == view.group and epoch > view.epoch:
            return []  # our view is outdated
    wanted = _wanted_records(zone)
    if existing.has_foreign_alias():
        wanted.pop(existing.alias_key, None)
    ours = existing.select_ours(wanted.keys())
    if foreign := existing.foreign_texts():
        # All TXT records of a name form one set, so ours are written together with the foreign ones.
        key = existing.texts_key
        wanted[key] = _record_set(key.name, key.kind, ours[key]["TTL"], _values(wanted[key]) | foreign)
    return list(_differences(ours, wanted))


class _ExistingRecords:
    """What Route 53 has at and below a domain, and which of it a group has written."""

    def __init__(self, domain: str, listed: Iterable[RecordSet]) -> None:
        self.domain = domain
        self.texts_key = _Key(domain, "TXT")
        self._service_key = _Key(f"_dthreading._tcp.{domain}", "SRV")
        self.alias_key = _Key(f"_concoord._tcp.{domain}", "SRV")
        """The SRV records are repeated here for ConCoord's users, unless somebody else uses the name."""
        self._entries = {_Key(entry["Name"].lower(), entry["Type"]): entry for entry in listed}
        self._texts = _values(self._entries.get(self.texts_key))
        self._endpoints = _values(self._entries.get(self._service_key))
        """The values of the SRV records: "PRIORITY WEIGHT PORT TARGET"."""

    @property
    def claims(self) -> list[tuple[str, int]]:
        """The id and epoch of each group that the TXT records name as the domain's owner."""
        return [(match["group"], int(match["epoch"])) for match in map(GROUP_TXT.fullmatch, self._texts) if match]

    def foreign_texts(self) -> set[str]:
        """The domain's TXT records that no group has written."""
        return {text for text in self._texts if not GROUP_TXT.fullmatch(text) and not REPLICA_TXT.fullmatch(text)}

    def has_foreign_alias(self) -> bool:
        """Whether somebody else uses the name of `alias_key`. Our alias shares a value with our main SRV records."""
        return any(
            self._endpoints.isdisjoint(_values(entry))
            for key, entry in self._entries.items()
            if key.name == self.alias_key.name and key.kind != "TXT"
        )

    def select_ours(self, wanted: Collection[_Key]) -> dict[_Key, RecordSet]:
        """Returns what the group has written, and the TXT records of the domain, which it shares.

        Raises:
            ZoneConflict: foreign records are in the place of wanted ones.

        """
        our_keys = self._our_keys(wanted)
        wanted_names = {key.name for key in wanted}
        ours = {}
        for key, entry in self._entries.items():
            name, kind = key
            # We write neither Amazon's alias targets nor routing policies.
            is_simple = "ResourceRecords" in entry and "SetIdentifier" not in entry
            redirects_our_name = name in wanted_names and kind in {"A", "AAAA", "CNAME"}
            if key in our_keys and is_simple:
                ours[key] = entry
            elif key in wanted or redirects_our_name:
                raise ZoneConflict(
                    f"{name} has {kind} records in Route 53 that no group made: delete them, or choose another --domain"
                )
        return ours

    def _our_keys(self, wanted: Collection[_Key]) -> set[_Key]:
        """The keys under which the group may have written, going by its TXT records."""
        if not self.claims:
            return {self.texts_key}
        keys = {self.texts_key, self._service_key}
        keys.update(key for key in wanted if key.kind == "SRV")  # includes the alias, unless that is foreign
        for name in {self.domain} | self._replica_names(wanted):
            keys |= {_Key(name, "A"), _Key(name, "AAAA")}
        return keys

    def _replica_names(self, wanted: Collection[_Key]) -> set[str]:
        """The names `replica-N` that belong to the group.

        A member with a fully qualified host name gets no such name. So it is not enough that a TXT record lists member
        N: the name must also be wanted now, or be the target of one of our SRV records.
        """
        listed = {f"replica-{match['id']}.{self.domain}" for match in map(REPLICA_TXT.fullmatch, self._texts) if match}
        targets = {endpoint.split()[-1] for endpoint in self._endpoints}
        wanted_names = {key.name for key in wanted}
        return listed & (targets | wanted_names)


def _check_group(domain: str, group: str, view: View) -> None:
    """Raises ZoneConflict unless `group`, which owns the domain, is the view's group or an ancestor of it."""
    if group != view.group and not descends(view.group, group):
        raise ZoneConflict(
            f"{domain} is the name of the group {group} in Route 53, and this one is {view.group}: delete the"
            " records if that group no longer exists"
        )


def _wanted_records(zone: Zone) -> dict[_Key, RecordSet]:
    """The zone's records of the types that we manage."""
    entries = {}
    for dns_name, kinds in zone.names.items():
        name = dns_name.to_text()
        for kind, records in kinds.items():
            if kind.name in KINDS:
                key = _Key(name.lower(), kind.name)
                entries[key] = _record_set(name, kind.name, records.ttl, set(map(str, records)))
    return entries


def _differences(ours: dict[_Key, RecordSet], wanted: dict[_Key, RecordSet]) -> Iterator[RecordChange]:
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


def _values(entry: RecordSet | None) -> set[str]:
    if entry is None:
        return set()
    return {record["Value"] for record in entry.get("ResourceRecords", ())}


def _record_set(name: str, kind: str, ttl_s: int, values: set[str]) -> RecordSet:
    records = [{"Value": value} for value in sorted(values)]
    return {"Name": name, "Type": kind, "TTL": ttl_s, "ResourceRecords": records}
