# SPDX-License-Identifier: Apache-2.0
"""Route 53 records, tested against moto's server on loopback. No real AWS name, account or host is involved."""

import os
from collections.abc import Iterator
from typing import Any

import dns.name
import pytest
from botocore.awsrequest import AWSResponse
from botocore.exceptions import ClientError
from moto.server import ThreadedMotoServer

from replicas.dns import route53
from replicas.dns.route53_changes import plan_changes
from replicas.dns.view import ReachableMember, View
from replicas.dns.zone import Zone, zone_of
from tests.cluster import Cluster

DOMAIN = dns.name.from_text("locks.example.org")
THREE = View("1f2e", 7, tuple(ReachableMember(number, f"192.0.2.{number}", 7450) for number in (1, 2, 3)), leads=True)
FOURTH = THREE._replace(epoch=8, nodes=(*THREE.nodes[1:], ReachableMember(4, "192.0.2.4", 7450)))
"""A fourth replica took the place of the first."""


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    running = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    running.start()
    yield "http://{}:{}".format(*running.get_host_and_port())
    running.stop()


@pytest.fixture
def client(server: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A client as a replica makes it, in an environment that points only at loopback."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    given = {"ACCESS_KEY_ID": "none", "SECRET_ACCESS_KEY": "none", "EC2_METADATA_DISABLED": "true"}
    files = {"CONFIG_FILE": os.devnull, "SHARED_CREDENTIALS_FILE": os.devnull}
    for name, value in {**given, **files, "ENDPOINT_URL_ROUTE_53": server}.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    made = route53.connect()
    assert made.meta.endpoint_url == server
    yield made
    made.close()


@pytest.fixture
def hosted(client: Any) -> Iterator[str]:
    """The id of the hosted zone example.org."""
    made = client.create_hosted_zone(Name="example.org", CallerReference="a test")["HostedZone"]["Id"]
    yield made.rpartition("/")[2]
    records = client.list_resource_record_sets(HostedZoneId=made)["ResourceRecordSets"]
    changes = [
        {"Action": "DELETE", "ResourceRecordSet": entry} for entry in records if entry["Type"] not in {"NS", "SOA"}
    ]
    if changes:
        client.change_resource_record_sets(HostedZoneId=made, ChangeBatch={"Changes": changes})
    client.delete_hosted_zone(Id=made)


def zone(view: View) -> Zone:
    return zone_of(DOMAIN, view, lambda host: [host])


def records(client: Any, hosted: str) -> dict[tuple[str, str], set[str]]:
    """The zone's records, without those that Amazon creates."""
    found = client.list_resource_record_sets(HostedZoneId=hosted)["ResourceRecordSets"]
    return {
        (entry["Name"], entry["Type"]): {record["Value"] for record in entry["ResourceRecords"]}
        for entry in found
        if entry["Type"] not in {"NS", "SOA"}
    }


def write(client: Any, hosted: str, name: str, kind: str, value: str) -> None:
    """Writes a record that does not belong to the group."""
    entry = {"Name": name, "Type": kind, "TTL": 60, "ResourceRecords": [{"Value": value}]}
    batch = {"Changes": [{"Action": "CREATE", "ResourceRecordSet": entry}]}
    client.change_resource_record_sets(HostedZoneId=hosted, ChangeBatch=batch)


def test_sync_writes_only_changes_in_one_batch(client: Any, hosted: str) -> None:
    batches: list[Any] = []
    client.meta.events.register(
        "provide-client-params.route53.ChangeResourceRecordSets",
        lambda params, **_: batches.append(params["ChangeBatch"]["Changes"]),
    )
    route53.sync(client, "example.org", zone(THREE), THREE)
    assert records(client, hosted)["locks.example.org.", "A"] == {"192.0.2.1", "192.0.2.2", "192.0.2.3"}
    assert route53.sync(client, hosted, zone(THREE), THREE) == 0
    route53.sync(client, hosted, zone(FOURTH), FOURTH)
    first, second = batches
    assert {change["Action"] for change in first} == {"CREATE"}
    names = {change["ResourceRecordSet"]["Name"] for change in second}
    services = ("_dthreading._tcp.locks.example.org.", "_concoord._tcp.locks.example.org.")
    assert names == {"locks.example.org.", *services, "replica-1.locks.example.org.", "replica-4.locks.example.org."}
    places = {f"0 0 7450 replica-{id}.locks.example.org." for id in (2, 3, 4)}
    assert [records(client, hosted)[service, "SRV"] for service in services] == [places, places]


def test_sync_by_former_leader_does_not_overwrite_newer_records(client: Any, hosted: str) -> None:
    """Its sync comes late, or its successor writes between its read and its write."""
    route53.sync(client, hosted, zone(THREE), THREE)
    fifth = FOURTH._replace(epoch=9, nodes=FOURTH.nodes[1:])

    class Late:
        """The former leader's client, whose change is delayed until the successor has written."""

        def __getattr__(self, name: str) -> Any:
            return getattr(client, name)

        def change_resource_record_sets(self, **request: Any) -> Any:
            route53.sync(client, hosted, zone(fifth), fifth)
            return client.change_resource_record_sets(**request)

    with pytest.raises(ClientError, match="InvalidChangeBatch"):
        route53.sync(Late(), hosted, zone(FOURTH), FOURTH)
    after = records(client, hosted)
    assert after["locks.example.org.", "A"] == {"192.0.2.3", "192.0.2.4"}
    assert route53.sync(client, hosted, zone(FOURTH), FOURTH) == 0
    assert records(client, hosted) == after


def test_sync_preserves_foreign_records(client: Any, hosted: str) -> None:
    write(client, hosted, "locks.example.org", "TXT", '"v=spf1 -all"')
    write(client, hosted, "www.locks.example.org", "A", "198.51.100.1")
    for view in (THREE, FOURTH):
        route53.sync(client, hosted, zone(view), view)
    there = records(client, hosted)
    assert there["www.locks.example.org.", "A"] == {"198.51.100.1"}
    assert '"v=spf1 -all"' in there["locks.example.org.", "TXT"]
    assert len([text for text in there["locks.example.org.", "TXT"] if "wrote=" not in text]) == 5


@pytest.mark.parametrize(
    ("name", "kind", "value"),
    [
        ("", "TXT", r'"Caf\303\251"'),
        ("", "TXT", '"group=admins"'),
        ("", "TXT", '"replica=of a Roman" "statue"'),
        ("", "SRV", "0 0 1 other.example.org."),
        ("", "MX", "10 mail.example.org."),
        ("_dthreading._tcp.", "TXT", '"ours"'),
        ("_concoord._tcp.", "SRV", "0 0 14000 other.example.org."),
        ("_concoord._tcp.", "CNAME", "other.example.org."),
        ("replica-1.", "TXT", '"rack 4"'),
        ("replica-9.", "A", "198.51.100.1"),
        (r"caf\303\251.", "A", "198.51.100.1"),
    ],
)
def test_sync_preserves_foreign_records_resembling_ours(
    name: str, kind: str, value: str, client: Any, hosted: str
) -> None:
    name += "locks.example.org."
    write(client, hosted, name, kind, value)
    for view in (THREE, FOURTH):
        assert route53.sync(client, hosted, zone(view), view)
    assert route53.sync(client, hosted, zone(FOURTH), FOURTH) == 0
    listed = client.list_resource_record_sets(HostedZoneId=hosted)["ResourceRecordSets"]
    (entry,) = [entry for entry in listed if {"Value": value} in entry["ResourceRecords"]]
    assert (entry["Type"], entry["TTL"]) == (kind, 60)


@pytest.mark.parametrize(("kind", "value"), [("A", "198.51.100.1"), ("CNAME", "other.example.org.")])
def test_sync_raises_conflict_if_new_member_name_is_taken(kind: str, value: str, client: Any, hosted: str) -> None:
    write(client, hosted, "replica-4.locks.example.org", kind, value)
    route53.sync(client, hosted, zone(THREE), THREE)
    before = records(client, hosted)
    with pytest.raises(route53.ZoneConflict, match=f"replica-4.locks.example.org. has {kind} records"):
        route53.sync(client, hosted, zone(FOURTH), FOURTH)
    assert records(client, hosted) == before


def forget_written_sets(client: Any, hosted: str) -> None:
    """Leaves the records as a leader of release 0.14.0 has written them."""
    texts = [{"Value": text} for text in records(client, hosted)["locks.example.org.", "TXT"] if "wrote=" not in text]
    entry = {"Name": "locks.example.org.", "Type": "TXT", "TTL": 30, "ResourceRecords": texts}
    batch = {"Changes": [{"Action": "UPSERT", "ResourceRecordSet": entry}]}
    client.change_resource_record_sets(HostedZoneId=hosted, ChangeBatch=batch)


@pytest.mark.parametrize("is_upgraded", [False, True])
@pytest.mark.parametrize("label", ["", "replica-1.", "replica-2."])
def test_sync_preserves_addresses_that_were_added_at_our_names(
    label: str, is_upgraded: bool, client: Any, hosted: str
) -> None:
    route53.sync(client, hosted, zone(THREE), THREE)
    if is_upgraded:
        forget_written_sets(client, hosted)
    write(client, hosted, f"{label}locks.example.org.", "AAAA", "2001:db8::1")
    route53.sync(client, hosted, zone(FOURTH), FOURTH)
    assert route53.sync(client, hosted, zone(FOURTH), FOURTH) == 0
    there = records(client, hosted)
    assert there[f"{label}locks.example.org.", "AAAA"] == {"2001:db8::1"}
    assert there["locks.example.org.", "A"] == {"192.0.2.2", "192.0.2.3", "192.0.2.4"}
    assert ("replica-1.locks.example.org.", "A") not in there


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_sync_deletes_our_addresses_of_a_kind_that_no_member_has_any_more(
    is_upgraded: bool, client: Any, hosted: str
) -> None:
    route53.sync(client, hosted, zone_of(DOMAIN, THREE, lambda host: [host, f"2001:db8::{host[-1]}"]), THREE)
    if is_upgraded:
        forget_written_sets(client, hosted)
    route53.sync(client, hosted, zone(THREE), THREE)
    assert {kind for _, kind in records(client, hosted)} == {"A", "SRV", "TXT"}


def test_sync_raises_conflict_if_it_needs_the_place_of_added_addresses(client: Any, hosted: str) -> None:
    route53.sync(client, hosted, zone(THREE), THREE)
    write(client, hosted, "locks.example.org.", "AAAA", "2001:db8::99")
    with pytest.raises(route53.ZoneConflict, match="has AAAA records"):
        route53.sync(client, hosted, zone_of(DOMAIN, THREE, lambda host: [host, "2001:db8::1"]), THREE)


@pytest.mark.parametrize("label", ["", "_tcp.", "replica-1."])
def test_sync_raises_conflict_if_our_name_is_delegated(label: str, client: Any, hosted: str) -> None:
    """Resolvers would follow the delegation, and never see our records."""
    entry = {"Name": f"{label}locks.example.org.", "Type": "NS", "TTL": 60, "ResourceRecords": [{"Value": "a.test."}]}
    write(client, hosted, entry["Name"], "NS", "a.test.")
    with pytest.raises(route53.ZoneConflict, match="has NS records"):
        route53.sync(client, hosted, zone(THREE), THREE)
    batch = {"Changes": [{"Action": "DELETE", "ResourceRecordSet": entry}]}
    client.change_resource_record_sets(HostedZoneId=hosted, ChangeBatch=batch)


@pytest.mark.parametrize(
    ("delegated", "is_in_the_way"), [("eu", True), ("internal.eu", True), ("other.eu", False), ("internal.us", False)]
)
def test_sync_raises_conflict_if_a_name_above_the_domain_is_delegated(
    delegated: str, is_in_the_way: bool, client: Any, hosted: str
) -> None:
    deep = zone_of(dns.name.from_text("locks.internal.eu.example.org"), THREE, lambda host: [host])
    entry = {"Name": f"{delegated}.example.org.", "Type": "NS", "TTL": 60, "ResourceRecords": [{"Value": "a.test."}]}
    write(client, hosted, entry["Name"], "NS", "a.test.")
    write(client, hosted, "internal.eu.example.org.", "A", "198.51.100.1")
    try:
        if is_in_the_way:
            with pytest.raises(route53.ZoneConflict, match=f"^{entry['Name']} has NS records.*--route53"):
                route53.sync(client, hosted, deep, THREE)
            assert len(records(client, hosted)) == 1
        else:
            assert route53.sync(client, hosted, deep, THREE)
            assert route53.sync(client, hosted, deep, THREE) == 0
    finally:
        batch = {"Changes": [{"Action": "DELETE", "ResourceRecordSet": entry}]}
        client.change_resource_record_sets(HostedZoneId=hosted, ChangeBatch=batch)


def test_domain_may_be_the_apex_of_the_hosted_zone(client: Any, hosted: str) -> None:
    apex = zone_of(dns.name.from_text("example.org"), THREE, lambda host: [host])
    assert route53.sync(client, hosted, apex, THREE)
    assert route53.sync(client, hosted, apex, THREE) == 0


def test_names_are_sent_in_lower_case() -> None:
    changes = plan_changes([], zone_of(dns.name.from_text("Locks.Example.org"), THREE, lambda host: [host]), THREE)
    assert changes
    assert "Locks" not in str(changes)


def test_sync_raises_conflict_if_domain_is_in_use(client: Any, hosted: str) -> None:
    """If a machine or another group has the name, programs would reach either one at random."""
    write(client, hosted, "locks.example.org", "A", "198.51.100.1")
    with pytest.raises(route53.ZoneConflict, match="that no group made"):
        route53.sync(client, hosted, zone(THREE), THREE)
    other = dns.name.from_text("others.example.org")
    route53.sync(client, hosted, zone_of(other, THREE, lambda host: [host]), THREE)
    other_group = THREE._replace(group="3c4d", epoch=99)
    with pytest.raises(route53.ZoneConflict, match="is the name of the group 1f2e in Route 53, and this one is 3c4d"):
        route53.sync(client, hosted, zone_of(other, other_group, lambda host: [host]), other_group)
    heir = THREE._replace(group="1f2e.aa", epoch=1)
    assert route53.sync(client, hosted, zone_of(other, heir, lambda host: [host]), heir)


def test_sync_raises_conflict_for_missing_or_ambiguous_zone(client: Any, hosted: str) -> None:
    with pytest.raises(route53.ZoneConflict, match=r"no hosted zone example\.com"):
        route53.sync(client, "example.com", zone(THREE), THREE)
    second = client.create_hosted_zone(Name="example.org", CallerReference="another")["HostedZone"]["Id"]
    with pytest.raises(route53.ZoneConflict, match=f"several hosted zones example.org: name one by its id, .*{hosted}"):
        route53.sync(client, "example.org", zone(THREE), THREE)
    client.delete_hosted_zone(Id=second)


def test_sync_retries_when_throttled(client: Any, hosted: str) -> None:
    refused = []
    text = "<ErrorResponse><Error><Code>Throttling</Code><Message>Rate exceeded</Message></Error></ErrorResponse>"

    def refuse(request: Any, **_: Any) -> AWSResponse | None:
        if len(refused) == 2:
            return None
        refused.append(request.url)
        answer = AWSResponse(request.url, 400, {}, None)
        answer._content = text.encode()
        return answer

    client.meta.events.register("before-send.route53", refuse)
    assert route53.sync(client, hosted, zone(THREE), THREE)
    assert len(refused) == 2


def test_running_leader_publishes_records(client: Any, hosted: str) -> None:
    with Cluster(1, options=("--domain", "locks.example.org", "--route53", "example.org")) as cluster:
        (node,) = cluster.nodes
        service = "_dthreading._tcp.locks.example.org.", "SRV"
        port = node.address.rpartition(":")[2]
        cluster.until(lambda: records(client, hosted).get(service) == {f"0 0 {port} replica-1.locks.example.org."})
        cluster.until(lambda: "Route 53 has the members of epoch 1 now" in node.log_text())
