# SPDX-License-Identifier: Apache-2.0
"""A status page key is valid as long as the credential that it was issued for, and for at most a day."""

import base64

import pytest

from dthreading.wire.auth.grants import Grant, moment_of
from dthreading.wire.auth.keys import Keys
from replicas.daemon.page.page_keys import KEY_VALID_S, TICKET_VALID_S, TICKETS_MAX, PageKeys
from replicas.daemon.sockets.clients import ConnectionProof
from replicas.daemon.sockets.credentials import Credentials

OLD, NEW = b"o" * 32, b"n" * 32
NOW_S = moment_of("2030-01-01")


@pytest.fixture
def credentials() -> Credentials:
    return Credentials(Keys.of(OLD))


def made(credentials: Credentials, grant: Grant | None = None) -> str:
    return PageKeys(credentials).issue(ConnectionProof(credentials.keys.first, grant, ""), ("shop*",), NOW_S)


def test_key_is_valid_on_any_replica_for_one_day(credentials: Credentials) -> None:
    key, other = made(credentials), PageKeys(Credentials(Keys.of(NEW, OLD)))
    assert other.verify(key, NOW_S + KEY_VALID_S - 1) == ("shop*",)
    assert other.verify(key, NOW_S + KEY_VALID_S) is None


def test_key_is_invalid_after_its_secret_is_removed(credentials: Credentials) -> None:
    assert PageKeys(Credentials(Keys.of(NEW))).verify(made(credentials), NOW_S) is None


def test_key_is_invalid_after_grant_expires_or_is_revoked(credentials: Credentials) -> None:
    keys, key = PageKeys(credentials), made(credentials, Grant("group", "ada", "operator", until="2030-01-01T01:00"))
    assert keys.verify(key, NOW_S + 3599) is not None
    assert keys.verify(key, NOW_S + 3600) is None
    credentials.keys = credentials.keys._replace(revoked=frozenset({"ada"}))
    assert keys.verify(key, NOW_S) is None


def test_key_without_secret_is_valid_only_in_issuing_process() -> None:
    keys = PageKeys(Credentials(None))
    key = keys.issue(ConnectionProof(None, None, ""), (), NOW_S)
    assert keys.verify(key, NOW_S) == ()
    assert PageKeys(Credentials(None)).verify(key, NOW_S) is None


def test_modified_key_is_rejected(credentials: Credentials) -> None:
    keys, data = PageKeys(credentials), base64.urlsafe_b64decode(made(credentials) + "==")
    changed = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    changed += [data[:at] for at in range(len(data))]
    for text in ("a", "\xe4\xe4\xe4\xe4", *(base64.urlsafe_b64encode(one).decode() for one in changed)):
        assert keys.verify(text, NOW_S) is None


def test_ticket_is_single_use_and_expires(credentials: Credentials) -> None:
    keys = PageKeys(credentials)
    oldest, late, good, *_ = (keys.issue_ticket("key", NOW_S) for _ in range(TICKETS_MAX + 1))
    assert [keys.redeem(ticket, NOW_S) for ticket in (oldest, good, good)] == ["", "key", ""]
    assert keys.redeem(late, NOW_S + TICKET_VALID_S) == ""
