# SPDX-License-Identifier: Apache-2.0
"""The `Finder`: it looks up names in the background, and again when their records expire."""

import socket
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from dthreading._client.discovery import embedded, embedded_start, endpoints, resolve
from dthreading._client.discovery.endpoints import Finder
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.settings.config import Settings
from dthreading._system import os_calls
from dthreading.errors import GroupUnreachable
from dthreading.wire.auth.keys import Key


def test_finder_resolves_in_background_on_each_attempt(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """The calling thread keeps the lease alive, so a hanging name server must not block it. Addresses change too."""
    asked: list[str] = []
    woken = threading.Semaphore(0)

    def endpoints(name: str) -> list[Endpoint]:
        asked.append(threading.current_thread().name)
        return [Endpoint(f"192.0.2.{len(asked)}:7", socket.AF_INET, (f"192.0.2.{len(asked)}", 7))]

    monkeypatch.setattr(resolve, "endpoints", endpoints)
    finder = Finder(
        Settings(servers=("replica.example.org:7",), namespace="", secret=secret_file), lambda: 0.0, woken.release
    )
    for round_ in (1, 2):
        assert finder.next(0.0) is None
        assert woken.acquire(timeout=10)
        assert finder.dial_at() < float("inf")
        found = finder.next(0.0)
        assert found is not None
        assert found[0].name == f"192.0.2.{round_}:7"
        finder.failed(0.0)
    assert set(asked) == {"dthreading-resolver"}


def test_finder_tries_all_addresses_of_a_name(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """The name server may always list first a machine that is down."""
    woken = threading.Semaphore(0)
    found = [Endpoint(f"192.0.2.{n}:7", socket.AF_INET, (f"192.0.2.{n}", 7)) for n in (1, 2, 3)]
    monkeypatch.setattr(resolve, "endpoints", lambda _: found)
    settings = Settings(servers=("replica.example.org:7",), namespace="", secret=secret_file)
    finder = Finder(settings, lambda: 0.0, woken.release)
    assert finder.next(0.0) is None
    assert woken.acquire(timeout=10)
    tried = []
    for _ in found:
        endpoint, _ = finder.next(0.0) or pytest.fail("it is not known where to")
        tried.append(endpoint)
        finder.failed(0.0)
    assert tried == found


def test_finder_reports_failed_lookup(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    woken = threading.Semaphore(0)

    def endpoints(name: str) -> list[Endpoint]:
        raise RuntimeError("a resolver's own error")

    monkeypatch.setattr(resolve, "endpoints", endpoints)
    finder = Finder(Settings(servers=("nowhere:7",), namespace="", secret=secret_file), lambda: 0.0, woken.release)
    assert finder.next(0.0) is None
    assert woken.acquire(timeout=10)
    with pytest.raises(GroupUnreachable, match="looking up nowhere:7 failed"):
        finder.next(0.0)


def test_hanging_lookup_does_not_delay_other_servers(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """The system's lookup may take half a minute, which is longer than a lease. Its late result is still used."""
    answered, woken = threading.Event(), threading.Semaphore(0)
    asked: list[str] = []
    found = Endpoint("192.0.2.1:7", socket.AF_INET, ("192.0.2.1", 7))

    def endpoints(name: str) -> list[Endpoint]:
        asked.append(name)
        assert answered.wait(20)
        return [found]

    monkeypatch.setattr(resolve, "endpoints", endpoints)
    settings = Settings(servers=("slow.example.org:7", "127.0.0.1:7"), namespace="", secret=secret_file)
    finder = Finder(settings, lambda: 0.0, woken.release)
    now = 100.0
    assert finder.next(now) is None
    assert now < finder.dial_at() < now + 5
    now = finder.dial_at()
    with pytest.raises(GroupUnreachable, match=r"looking up slow.example.org:7 has taken"):
        finder.next(now)
    finder.failed(now)
    other = finder.next(now)
    assert other is not None
    assert other[0].name == "127.0.0.1:7"
    finder.failed(now)
    now = finder.dial_at()
    assert finder.next(now) is None
    assert asked == ["slow.example.org:7"], "no second lookup is started"
    answered.set()
    assert woken.acquire(timeout=10)
    assert finder.dial_at() <= now
    assert finder.next(now) == (found, Key.of(bytes(32)))


def test_lookup_is_retried_when_thread_start_fails(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """In a program at its thread limit, a lookup that never started must not be awaited for ever."""
    woken = threading.Semaphore(0)
    found = Endpoint("192.0.2.1:7", socket.AF_INET, ("192.0.2.1", 7))
    monkeypatch.setattr(resolve, "endpoints", lambda _: [found])
    finder = Finder(
        Settings(servers=("replica.example.org:7",), namespace="", secret=secret_file), lambda: 0.0, woken.release
    )

    def start(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(os_calls.Thread, "start", start)
        with pytest.raises(GroupUnreachable, match=r"replica.example.org:7 failed: can't start new thread"):
            finder.next(0.0)
    finder.failed(0.0)
    assert finder.dial_at() < 1
    assert finder.next(1.0) is None
    assert woken.acquire(timeout=10)
    assert finder.next(1.0) == (found, Key.of(bytes(32)))


class GroupLookups:
    """A finder for one group's name, whose lookups the test answers and waits for."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
        self.asked = 0
        self.members = ["192.0.2.1:7", "192.0.2.2:7"]
        self._woken = threading.Semaphore(0)
        monkeypatch.setattr(resolve, "endpoints", self._endpoints)
        settings = Settings(servers=("locks.example.org",), namespace="", secret=secret_file)
        self.finder = Finder(settings, lambda: 0.0, self._woken.release)

    def _endpoints(self, _: str) -> list[Endpoint]:
        self.asked += 1
        if not self.members:
            raise GroupUnreachable("no name server answers")
        known = [resolve.numeric(member) or pytest.fail(member) for member in self.members]
        return [endpoint._replace(ttl_s=30.0) for endpoint in known]

    def ended(self) -> None:
        """Waits until the running lookup has ended."""
        assert self._woken.acquire(timeout=10)

    def dialed(self, now: float) -> str:
        """The address to dial, or "" while it is being looked up."""
        found = self.finder.next(now)
        return "" if found is None else found[0].name


def test_group_name_is_resolved_again_after_ttl(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """The program then knows the current members even if the name servers have gone with the old ones."""
    at = GroupLookups(monkeypatch, secret_file)
    assert at.dialed(0.0) == ""
    at.ended()
    assert at.dialed(0.0) == "192.0.2.1:7"
    at.finder.succeeded()
    assert at.finder.refresh_names(1.0) == 30.0
    assert at.asked == 1
    at.members = ["192.0.2.3:7"]
    at.finder.refresh_names(30.0)
    at.ended()
    assert at.finder.refresh_names(31.0) == 61.0
    at.members = []
    at.finder.route.lost(40.0)
    assert at.dialed(40.0) == "192.0.2.3:7"


def test_finder_resolves_again_when_all_members_were_replaced(
    monkeypatch: pytest.MonkeyPatch, secret_file: Path
) -> None:
    """The known members are dialed while the name is looked up again, regardless of its TTL."""
    at = GroupLookups(monkeypatch, secret_file)
    at.dialed(0.0)
    at.ended()
    at.dialed(0.0)
    at.finder.succeeded()
    at.finder.route.set_members(at.members)
    at.finder.route.set_leader("192.0.2.2:7")
    at.members = ["192.0.2.8:7", "192.0.2.9:7"]
    at.finder.route.lost(5.0)
    assert at.dialed(5.0) == "192.0.2.2:7"
    at.ended()
    at.finder.failed(7.0)
    assert at.dialed(7.0) == "192.0.2.8:7"


class FailingDns:
    """A finder that is connected to the first of two hosts. Lookups succeed at once until `fault` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
        self.fault = ""
        self.now = 0.0
        self.addresses = {"one:7": "192.0.2.1:7", "two:7": "192.0.2.2:7"}
        monkeypatch.setattr(resolve, "endpoints", self._endpoints)
        monkeypatch.setattr(endpoints, "run_in_thread", self._run)
        settings = Settings(servers=tuple(self.addresses), namespace="", secret=secret_file)
        self.finder = Finder(settings, lambda: 0.0, lambda: None)
        self.dial()
        self.finder.succeeded()

    def _run(self, work, *arguments) -> None:
        if self.fault == "no thread":
            raise RuntimeError("can't start new thread")
        if self.fault != "hang":
            work(*arguments)

    def _endpoints(self, name: str) -> list[Endpoint]:
        if self.fault:
            raise GroupUnreachable("no name server answers")
        return [resolve.numeric(self.addresses[name])._replace(host=name.partition(":")[0])]

    def dial(self) -> tuple[str, str]:
        """The next address, and the name that its certificate must have."""
        while (found := self.finder.next(self.now)) is None:
            self.now = max(self.now, self.finder.dial_at())
        return found[0].name, found[0].host


@pytest.mark.parametrize("fault", ["error", "hang", "no thread"])
def test_failed_lookup_falls_back_on_last_known_addresses(monkeypatch, secret_file, fault) -> None:
    """That includes the server which was never dialed. A lookup that hangs is waited for only once."""
    dns = FailingDns(monkeypatch, secret_file)
    dns.fault = fault
    known = [("192.0.2.2:7", "two"), ("192.0.2.1:7", "one")]
    assert [dns.dial(), dns.dial()] == known
    first_round_ended = dns.now
    assert [dns.dial(), dns.dial()] == known
    assert dns.now == first_round_ended


def test_new_address_replaces_last_known_one(monkeypatch, secret_file) -> None:
    dns = FailingDns(monkeypatch, secret_file)
    dns.addresses["two:7"] = "192.0.2.9:7"
    assert dns.dial() == ("192.0.2.9:7", "two")
    dns.fault = "error"
    dns.dial()
    assert dns.dial() == ("192.0.2.9:7", "two")


def test_move_to_leader_falls_back_on_last_known_address(monkeypatch, secret_file) -> None:
    dns = FailingDns(monkeypatch, secret_file)
    dns.fault = "error"
    assert dns.finder.endpoint_of("two:7", 0, 0.0)[0].name == "192.0.2.2:7"


def test_client_pauses_while_an_older_embedded_replica_is_replaced(
    monkeypatch: pytest.MonkeyPatch, nobody: str
) -> None:
    monkeypatch.setattr(embedded, "check_socket_folder", lambda _: None)
    finder = Finder(Settings(servers=(nobody,)), lambda: 0.0, lambda: None)
    finder._starter = Mock(replace_older_replica=lambda _: True)
    assert finder.next(100.0) is None
    assert finder.route.dial_at == 100.0 + embedded_start.RETRY_S
