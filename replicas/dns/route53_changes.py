# SPDX-License-Identifier: Apache-2.0
"""Works out which records to delete and create in Route 53, without touching other people's. It does no I/O.

Existing records are compared as text and passed back unparsed: other people's records may look like anything. Below,
`existing` is what Route 53 has under the domain, `ours` is the part of it that the group may change, and `wanted` is
what the group should have.

An operator may add addresses of another type at one of the group's names. So the group lists each set of addresses that
it writes in a TXT record, and changes only those.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Final, Literal, NamedTuple, TypedDict

from dthreading.wire.identifiers import descends
from replicas.dns.view import View
from replicas.dns.zone import Zone

KINDS: Final = ("A", "AAAA", "SRV", "TXT")
"""The record types that we manage. NS and SOA are Amazon's."""

ADDRESS_KINDS: Final = ("A", "AAAA")

GROUP_TXT: Final = re.compile(r'"group=(?P<group>[0-9a-f.]+) epoch=(?P<epoch>[0-9]+)"')
REPLICA_TXT: Final = re.compile(r'"replica=(?P<id>[0-9]+) address=.+"')
"""The TXT records that a group writes (see `zone`). They tell which of the other records are its own."""

WRITTEN_TXT: Final = re.compile(r'"epoch=(?P<epoch>[0-9]+) wrote=(?P<kind>A|AAAA) at=(?P<label>\S+)"')
"""The TXT record that lists a set of addresses as the group's. Its label is relative to the domain, which is `@`.

A leader of release 0.14.0 keeps these records without updating them, so they count only in their own epoch.
"""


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
    key = existing.texts_key
    texts = _values(wanted[key]) | _written_texts(wanted.keys(), existing.domain, view.epoch)
    # All TXT records of a name form one set, so ours are written together with the foreign ones.
    foreign = existing.foreign_texts()
    wanted[key] = _record_set(key.name, key.kind, (ours if foreign else wanted)[key]["TTL"], texts | foreign)
    return list(_differences(ours, wanted))


class _ExistingRecords:
    """The records that Route 53 has at and below a domain. It can tell which of them a group has written."""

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
        patterns = (GROUP_TXT, REPLICA_TXT, WRITTEN_TXT)
        return {text for text in self._texts if not any(pattern.fullmatch(text) for pattern in patterns)}

    def has_foreign_alias(self) -> bool:
        """Whether somebody else uses the name of `alias_key`. Our alias shares a value with our main SRV records."""
        return any(
            self._endpoints.isdisjoint(_values(entry))
            for key, entry in self._entries.items()
            if key.name == self.alias_key.name and key.kind != "TXT"
        )

    def select_ours(self, wanted: Collection[_Key]) -> dict[_Key, RecordSet]:
        """Returns the records that the group has written, and the domain's TXT records, which it shares with others.

        Raises:
            ZoneConflict: foreign records are in the place of wanted ones.

        """
        our_keys = self._our_keys(wanted)
        our_names = {key.name for key in our_keys & self._entries.keys()} if self.claims else set()
        ours = {}
        for key, entry in self._entries.items():
            # We write neither Amazon's alias targets nor routing policies.
            is_simple = "ResourceRecords" in entry and "SetIdentifier" not in entry
            if key in our_keys and is_simple:
                ours[key] = entry
            elif self._is_in_the_way(key, wanted, our_names):
                raise ZoneConflict(
                    f"{key.name} has {key.kind} records in Route 53 that no group made: delete them, or choose another"
                    " --domain"
                )
        return ours

    def _is_in_the_way(self, foreign: _Key, wanted: Collection[_Key], our_names: Collection[str]) -> bool:
        """Whether a foreign set has the place of a wanted one, or would lead programs elsewhere."""
        name, kind = foreign
        if kind == "NS":
            is_apex = _Key(name, "SOA") in self._entries
            return not is_apex and any(f".{key.name}".endswith(f".{name}") for key in wanted)
        redirects = kind == "CNAME" or (kind in ADDRESS_KINDS and name not in our_names)
        return foreign in wanted or (redirects and any(key.name == name for key in wanted))

    def _our_keys(self, wanted: Collection[_Key]) -> set[_Key]:
        """The keys under which the group may have written, going by its TXT records."""
        if not self.claims:
            return {self.texts_key}
        keys = {self.texts_key, self._service_key}
        keys.update(key for key in wanted if key.kind == "SRV")  # includes the alias, unless that is foreign
        return keys | (self._listed_addresses() or self._inferred_addresses(wanted))

    def _listed_addresses(self) -> set[_Key]:
        """The sets of addresses that the TXT records list as the group's."""
        epochs = {epoch for _, epoch in self.claims}
        return {
            _Key(f"{match['label']}.{self.domain}".removeprefix("@."), match["kind"])
            for match in map(WRITTEN_TXT.fullmatch, self._texts)
            if match and int(match["epoch"]) in epochs
        }

    def _inferred_addresses(self, wanted: Collection[_Key]) -> set[_Key]:
        """Returns the sets of addresses that a leader has written without listing them, as release 0.14.0 does.

        Such a leader gives each address of a name `replica-N` to the domain too. So a set that is no longer wanted
        counts as the group's only if the domain has the same addresses.
        """
        names = self._replica_names(wanted)
        keys = {key for key in wanted if key.kind in ADDRESS_KINDS and key.name in {self.domain, *names}}
        for kind in ADDRESS_KINDS:
            of_domain = _values(self._entries.get(_Key(self.domain, kind)))
            of_replicas: set[str] = set()
            for name in names:
                values = _values(self._entries.get(_Key(name, kind)))
                if values and values <= of_domain:
                    keys.add(_Key(name, kind))
                    of_replicas |= values
            if of_replicas and of_replicas == of_domain:
                keys.add(_Key(self.domain, kind))
        return keys

    def _replica_names(self, wanted: Collection[_Key]) -> set[str]:
        """The names `replica-N` that belong to the group.

        A member with a fully qualified host name gets no such name. So it is not enough that a TXT record lists member
        N: the name must also be wanted now, or be the target of one of our SRV records.
        """
        listed = {f"replica-{match['id']}.{self.domain}" for match in map(REPLICA_TXT.fullmatch, self._texts) if match}
        targets = {endpoint.split()[-1].lower() for endpoint in self._endpoints}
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
        name = dns_name.to_text().lower()  # as Route 53 stores it
        for kind, records in kinds.items():
            if kind.name in KINDS:
                values = {str(record).lower() if kind.name == "SRV" else str(record) for record in records}
                entries[_Key(name, kind.name)] = _record_set(name, kind.name, records.ttl, values)
    return entries


def _written_texts(wanted: Iterable[_Key], domain: str, epoch: int) -> set[str]:
    """The TXT records that list the wanted sets of addresses: see `WRITTEN_TXT`."""
    addresses = [key for key in wanted if key.kind in ADDRESS_KINDS]
    labels = {name: "@" if name == domain else name.removesuffix(f".{domain}") for name, _ in addresses}
    return {f'"epoch={epoch} wrote={kind} at={labels[name]}"' for name, kind in addresses}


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
