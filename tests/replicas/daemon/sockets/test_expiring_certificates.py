# SPDX-License-Identifier: Apache-2.0
"""Warnings about the certificates of programs and operators that expire soon."""

import pytest

from dthreading.wire.auth.keys import Validity
from replicas.daemon.sockets.clients import DAY_S, CertificateUse, ExpiringCertificates


def use(days_valid: float, name: str = "orders") -> CertificateUse:
    """The use of a certificate that was issued at the time 0."""
    return CertificateUse(name, Validity(0, int(days_valid * DAY_S)), "web1:50000")


def test_open_connection_is_warned_of_daily_in_the_last_two_weeks(logged: list[str]) -> None:
    certificates, counts = ExpiringCertificates(), []
    for connection in (1, 2):
        certificates.add(connection, use(90), 0)
    for day in (1, 75.999, 76.001, 76.5, 77.1, 91):
        certificates.check(day * DAY_S)
        counts.append(len(logged))
    assert counts == [0, 0, 1, 1, 2, 2]
    assert logged[0].startswith("WARNING the certificate of 'orders', with which web1:50000 has connected, ends on")


def test_closed_connection_is_not_warned_of(logged: list[str]) -> None:
    certificates = ExpiringCertificates()
    certificates.add(1, use(90), 0)
    certificates.remove(1)
    certificates.check(80 * DAY_S)
    assert not logged


def test_short_connections_are_warned_of_once_a_day_for_each_name(logged: list[str]) -> None:
    certificates = ExpiringCertificates()
    for connection, name in enumerate(("orders", "orders", "billing")):
        certificates.add(connection, use(90, name), 80 * DAY_S)
        certificates.remove(connection)
    assert len(logged) == 2


@pytest.mark.parametrize("days_valid", [1, 7, 30])
@pytest.mark.parametrize(("share_used", "warnings"), [(0, 0), (0.7, 0), (0.95, 1)])
def test_short_lived_certificate_is_warned_of_only_if_it_is_presented_near_its_end(
    logged: list[str], days_valid: int, share_used: float, warnings: int
) -> None:
    certificates = ExpiringCertificates()
    certificates.add(1, use(days_valid), share_used * days_valid * DAY_S)
    certificates.check(0.99 * days_valid * DAY_S)
    assert len(logged) == warnings


@pytest.mark.parametrize(
    ("name", "address", "issued_day", "warnings"),
    [("orders", "web1:50001", 60, 0), ("orders", "web2:50001", 60, 1), ("billing", "web1:50001", 60, 1),
     ("orders", "web1:50001", 5, 1)],
    ids=["renewed", "another host", "another name", "issued before the first connection"],
)  # fmt: skip
def test_open_connection_is_not_warned_of_once_its_host_has_presented_a_renewed_certificate(
    logged: list[str], name: str, address: str, issued_day: int, warnings: int
) -> None:
    certificates = ExpiringCertificates()
    certificates.add(1, use(90), 10 * DAY_S)
    validity = Validity(int(issued_day * DAY_S), int(150 * DAY_S))
    certificates.add(2, CertificateUse(name, validity, address), 61 * DAY_S)
    certificates.remove(2)
    for day in (62, 80):
        certificates.check(day * DAY_S)
    assert len(logged) == warnings
