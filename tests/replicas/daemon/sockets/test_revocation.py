# SPDX-License-Identifier: Apache-2.0
"""Closing connections with outdated credentials, and warning of credentials that expire soon."""

import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from dthreading.wire.auth.grants import ENDS_SOON_S, Grant, moment_of
from dthreading.wire.auth.keys import Keys, Validity
from replicas.daemon.sockets import revocation
from replicas.daemon.sockets.clients import CertificateUse, ExpiringCertificates
from replicas.daemon.sockets.revocation import DAY_S, PACE_S, POLL_S, CredentialsWatch
from tests.replicas.daemon.harness import ManualLoop
from tests.replicas.machine.harness import new_machine

EXPIRY = "2030-01-31"


class FakeReplica:
    """Stands for the credentials, the connections and the daemon."""

    def __init__(self) -> None:
        self.keys: Keys | None = Keys.of(bytes(32))
        self.ends_s = float("inf")
        self.core: Any = None
        self.change = ""
        self.outdated_connections = 0
        self.has_expiring_grants = False
        self.certificates = ExpiringCertificates()

    def reload(self) -> str:
        change, self.change = self.change, ""
        return change

    def grants(self) -> dict[Grant, str]:
        return {Grant("group", "1f", until=EXPIRY): "one:50000"}

    def end_outdated(self, now_s: float) -> bool:
        if not self.outdated_connections:
            return False
        self.outdated_connections -= 1
        return True


@pytest.fixture
def replica(loop: ManualLoop, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """At the loop's time 0, the date is one day before warnings about `EXPIRY` are due."""
    start_s = moment_of(EXPIRY) - ENDS_SOON_S - DAY_S
    clock = SimpleNamespace(time=lambda: start_s + loop.time(), strftime=time.strftime, gmtime=time.gmtime)
    monkeypatch.setattr(revocation, "time", clock)
    made: Any = FakeReplica()
    check = CredentialsWatch(made, made, loop, made)
    check.start()
    yield made
    check.close()


def test_revocation_by_another_replica_closes_idle_connections(replica: Any, loop: ManualLoop) -> None:
    replica.core, replica.outdated_connections = SimpleNamespace(machine=new_machine()), 1
    loop.advance(POLL_S)
    assert replica.outdated_connections == 1
    replica.core.machine.revoked["1f"] = None
    loop.advance(POLL_S)
    assert replica.outdated_connections == 0


def test_changed_file_closes_one_connection_at_a_time(replica: Any, loop: ManualLoop, logged: list[str]) -> None:
    replica.change, replica.outdated_connections = "the secret file has changed", 3
    remaining = []
    for seconds in (POLL_S, PACE_S, PACE_S):
        loop.advance(seconds)
        remaining.append(replica.outdated_connections)
    assert remaining == [2, 1, 0]
    assert logged == ["INFO the secret file has changed"]


def test_connections_are_searched_without_change_only_if_grants_expire(replica: Any, loop: ManualLoop) -> None:
    replica.outdated_connections = 1
    loop.advance(POLL_S)
    assert replica.outdated_connections == 1
    replica.has_expiring_grants = True
    loop.advance(POLL_S)
    assert replica.outdated_connections == 0


@pytest.mark.parametrize(
    ("attributes", "warning"),
    [
        ({"ends_s": moment_of(EXPIRY)}, f"WARNING the certificate of this replica ends on {EXPIRY} 00:00 UTC"),
        ({"has_expiring_grants": True}, f"WARNING the grant 1f ends on {EXPIRY}"),
    ],
    ids=["certificate", "grant"],
)
def test_approaching_expiry_is_logged_once_a_day(
    replica: Any, loop: ManualLoop, logged: list[str], attributes: dict[str, Any], warning: str
) -> None:
    vars(replica).update(attributes)
    counts = []
    for seconds in (POLL_S, DAY_S, DAY_S / 2, DAY_S / 2):
        loop.advance(seconds)
        counts.append(len(logged))
    assert counts == [0, 1, 1, 2]
    assert all(line.startswith(warning) for line in logged)


def test_certificate_of_open_connection_is_logged_when_its_end_comes_near(
    replica: Any, loop: ManualLoop, logged: list[str]
) -> None:
    replica.certificates.add(1, CertificateUse("orders", Validity(0, int(moment_of(EXPIRY))), "one:50000"), 0)
    loop.advance(POLL_S)
    assert not logged
    loop.advance(DAY_S)
    (line,) = logged
    assert f"ends on {EXPIRY} 00:00 UTC" in line
