# SPDX-License-Identifier: Apache-2.0
"""Resolving server names to addresses, and the `Finder` that schedules the lookups."""

from __future__ import annotations

import errno
import os
import pwd
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import dns.name
import dns.resolver
import pytest

from dthreading._client.discovery import name_servers, resolve
from dthreading._client.discovery.discovery import Finder
from dthreading._client.discovery.name_servers import NameServers, Service
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.settings.config import Settings
from dthreading._system.text import rows_of
from dthreading.errors import GroupUnreachable, NotAuthenticated
from dthreading.wire.auth.keys import Key
from tests.fake_name_server import name_server, records


def forget(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """The system knows no address of that name."""
    real = socket.getaddrinfo

    def look_up(host: str, *arguments: Any, **more: Any) -> Any:
        if host == name:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return real(host, *arguments, **more)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


def test_numeric_addresses_and_paths_need_no_lookup() -> None:
    assert resolve.numeric("10.1.2.3:7") == Endpoint("10.1.2.3:7", socket.AF_INET, ("10.1.2.3", 7), host="10.1.2.3")
    assert resolve.numeric("[::1]:7") == Endpoint("[::1]:7", socket.AF_INET6, ("::1", 7, 0, 0), host="::1")
    path = resolve.numeric("unix:/run/x")
    assert path == Endpoint("unix:/run/x", socket.AF_UNIX, "/run/x")
    assert path is not None
    assert not path.guarded
    assert resolve.numeric("replica.example.org:7") is None
    assert resolve.numeric("example.org") is None
    assert resolve.numeric("localhost:7") is None, "the system says what it means"


def test_localhost_is_resolved_by_getaddrinfo(monkeypatch: pytest.MonkeyPatch) -> None:
    """Many systems name ::1 first, and a replica listens on what its system says, too."""
    real = socket.getaddrinfo

    def look_up(host: str, port: int, **more: Any) -> Any:
        if host == "localhost":
            return [*real("::1", port, **more), *real("127.0.0.1", port, **more)]
        return real(host, port, **more)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    assert [found.name for found in resolve.endpoints("localhost:7")] == ["[::1]:7", "127.0.0.1:7"]


def test_localhost_falls_back_to_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    forget(monkeypatch, "localhost")
    assert [found.name for found in resolve.endpoints("localhost:7")] == ["127.0.0.1:7", "[::1]:7"]


def test_host_name_resolves_to_all_its_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    def look_up(host: str, port: int, **_: Any) -> Any:
        assert host == "replica.example.org"
        return [
            (socket.AF_INET6, socket.SOCK_STREAM, 6, "", ("2001:db8::1", port, 0, 0)),
            (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("192.0.2.1", port)),
        ]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    found = resolve.endpoints("replica.example.org:7")
    assert [endpoint.name for endpoint in found] == ["[2001:db8::1]:7", "192.0.2.1:7"]


@pytest.fixture
def etc(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The folder with `hosts` and `resolv.conf` of a system that knows its files, and asks nobody."""
    real = socket.getaddrinfo

    def look_up(host: str, *arguments: Any, **more: Any) -> Any:
        host.encode("idna")
        listed = {name: address for address, *names in rows_of(resolve.HOSTS) for name in names}
        return real(listed.get(host, host), *arguments, **more, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(socket, "gethostname", lambda: "here")
    monkeypatch.setattr(resolve, "HOSTS", str(tmp_path / "hosts"))
    monkeypatch.setattr(name_servers, "RESOLV_CONF", str(tmp_path / "resolv.conf"))
    for variable in ("LOCALDOMAIN", "RES_OPTIONS"):
        monkeypatch.delenv(variable, raising=False)
    for patience in ("CHOSEN_TRY_S", "SYSTEM_TRY_S"):
        monkeypatch.setattr(name_servers, patience, 60.0)
    return tmp_path


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch, etc: Path) -> Iterator[Callable[..., None]]:
    """From now on these are the records of locks.example.org."""
    answers = [records("locks.example.org")]

    def answer(packet: bytes) -> bytes | None:
        return answers[-1](packet)

    with name_server(answer) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", address)
        yield lambda *lines: answers.append(records("locks.example.org", *lines))


def names(server: str = "locks.example.org") -> list[str]:
    return [found.name for found in resolve.endpoints(server)]


def test_srv_records_are_ordered_by_priority_and_weight(serve: Callable[..., None]) -> None:
    serve(
        "_dthreading._tcp 30 SRV 10 0 7452 three",
        "_dthreading._tcp 30 SRV 0 1 7451 two",
        "_dthreading._tcp 30 SRV 0 9 7450 one",
        "one 60 A 192.0.2.1",
        "two 60 AAAA 2001:db8::2",
        "three 60 A 192.0.2.3",
        "three 60 A 192.0.2.4",
    )
    assert names()[:2] == ["192.0.2.1:7450", "[2001:db8::2]:7451"]
    assert set(names()[2:]) == {"192.0.2.3:7452", "192.0.2.4:7452"}
    first = resolve.endpoints("locks.example.org")[0]
    assert (first.host, first.lives_s) == ("one.locks.example.org", 30)


def test_name_without_srv_uses_addresses_and_default_port(serve: Callable[..., None]) -> None:
    """Some zones take no others. The port is the usual one then."""
    serve("@ 60 A 192.0.2.1", "@ 60 A 192.0.2.2", "@ 60 AAAA 2001:db8::3")
    assert set(names()) == {"192.0.2.1:7450", "192.0.2.2:7450", "[2001:db8::3]:7450"}


def test_refused_dns_query_raises_unreachable(serve: Callable[..., None]) -> None:
    with pytest.raises(GroupUnreachable, match=r"for example\.com\. failed: REFUSED"):
        resolve.endpoints("example.com")


@pytest.mark.parametrize(
    ("name", "written", "environment"),
    [
        ("locks", "search example.com example.org", {}),
        ("locks.example", "search com org.\noptions timeout:1 ndots:5", {}),
        ("locks.example", "# caf\xe9\nnameserver nowhere\nsearch com\ndomain org\noptions ndots:x", {}),
        ("locks", "search example.com", {"LOCALDOMAIN": "example.org"}),
        ("locks.example.org.", "search example.com", {}),
    ],
)
def test_search_list_continues_after_failed_name(
    name: str,
    written: str,
    environment: dict[str, str],
    serve: Callable[..., None],
    etc: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The name server refuses all names but those of its zone."""
    (etc / "resolv.conf").write_text(written, encoding="latin-1")
    for variable, value in environment.items():
        monkeypatch.setenv(variable, value)
    serve("_dthreading._tcp 30 SRV 0 0 7451 one", "one 60 A 192.0.2.1")
    assert names(name) == ["192.0.2.1:7451"]
    serve("@ 60 A 192.0.2.2")
    assert (names(name), names(f"{name}:7")) == (["192.0.2.2:7450"], ["192.0.2.2:7"])


def test_search_list_respects_dots_and_skips_srv_targets(
    serve: Callable[..., None], etc: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (etc / "resolv.conf").write_text("search locks.example.org")
    serve(
        "_dthreading._tcp 30 SRV 0 0 1 one",
        "_dthreading._tcp.locks.example.org 30 SRV 0 0 2 one",
        "one 60 A 192.0.2.1",
        "one.locks.example.org 60 A 192.0.2.99",
    )
    assert names() == ["192.0.2.1:1"]
    monkeypatch.setenv("RES_OPTIONS", "ndots:5")
    assert names() == ["192.0.2.1:2"]
    assert [names(server) for server in resolve.each(["locks.example.org"])] == [["192.0.2.1:2"]]


def test_hosts_file_overrides_dns(serve: Callable[..., None], etc: Path) -> None:
    serve("_dthreading._tcp 30 SRV 0 0 7 one", "one 60 A 192.0.2.1")
    (etc / "hosts").write_text("192.0.2.8 other one.locks.example.org # locks.example.org\n")
    assert names() == names("one.locks.example.org:7") == ["192.0.2.8:7"]


def test_system_name_servers_are_tried_in_order(etc: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the file names none, that of this machine is meant."""
    (etc / "hosts").write_text("192.0.2.8 locks.example.org\n")
    with name_server(records("locks.example.org", "_dthreading._tcp 30 SRV 0 0 7 192.0.2.1.")) as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names() == ["192.0.2.1:7"]
        (etc / "resolv.conf").write_text("nameserver 127.0.0.1\n" * 2)
        assert names() == ["192.0.2.1:7"]
    with name_server(lambda _: b"no DNS at all") as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names() == ["192.0.2.8:7450"]
        with pytest.raises(GroupUnreachable, match=r"no address for the server other:7450: .*name server 127\.0\.0\.1"):
            names("other")


def test_invalid_lines_of_resolv_conf_are_skipped(etc: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = b"# caf\xe9\nnameserver\nnameserver dns.example.org\nsearch a..b example.org # ours\nnameserver 127.0.0.1\n"
    (etc / "resolv.conf").write_bytes(lines)
    with name_server(records("locks.example.org", "_dthreading._tcp 30 SRV 0 0 7 192.0.2.1.")) as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names("locks") == ["192.0.2.1:7"]


@pytest.mark.usefixtures("etc")
def test_name_servers_come_from_registry_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    def read_registry(resolver: dns.resolver.Resolver) -> None:
        resolver.nameservers, resolver.search = ["127.0.0.1"], [dns.name.from_text("example.org")]

    monkeypatch.setattr(dns.resolver, "sys", SimpleNamespace(platform="win32"))
    monkeypatch.setattr(dns.resolver.Resolver, "read_registry", read_registry)
    with name_server(records("locks.example.org", "_dthreading._tcp 30 SRV 0 0 7 192.0.2.1.")) as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names("locks") == ["192.0.2.1:7"]


def test_failed_name_server_is_skipped_for_later_queries(
    serve: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    serve(*(f"_dthreading._tcp 30 SRV 0 0 7 h{n}" for n in (1, 2, 3)), *(f"h{n} 60 A 192.0.2.{n}" for n in (1, 2, 3)))
    asked: list[bytes] = []
    with name_server(lambda packet: asked.append(packet) or b"?") as broken:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{broken},{os.environ['DTHREADING_NAMESERVERS']}")
        assert len(names()) == 3
    assert len(asked) == 1


def test_dual_stack_replica_is_one_server_with_two_endpoints(serve: Callable[..., None]) -> None:
    """Commands ask it by its name, which is in its certificate."""
    serve("_dthreading._tcp 30 SRV 0 0 7 one", "one 60 A 192.0.2.1", "one 60 AAAA 2001:db8::1")
    (server,) = resolve.each(["locks.example.org"])
    found = [(endpoint.name, endpoint.host) for endpoint in resolve.endpoints(server)]
    assert found == [("192.0.2.1:7", "one.locks.example.org"), ("[2001:db8::1]:7", "one.locks.example.org")]


@pytest.mark.parametrize(
    ("server", "said"),
    [("a..b", "empty or too long"), ("x" * 64 + ":7", "empty or too long"), ("locks.example.org", "no group is there")],
)
def test_name_without_address_raises_unreachable(server: str, said: str, serve: Callable[..., None]) -> None:
    serve("_dthreading._tcp 30 SRV 0 0 0 .")
    with pytest.raises(GroupUnreachable, match=said):
        names(server)


def test_missing_dnspython_error_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, name_servers.__name__)
    monkeypatch.setitem(sys.modules, "dns.exception", None)  # type: ignore[arg-type]
    with pytest.raises(GroupUnreachable, match=r"pip install dnspython"):
        resolve.endpoints("locks.example.org")


def test_finder_resolves_in_background_on_each_attempt(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """The caller keeps the lease alive: a name server that hangs must not stop it. And addresses move."""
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
    """The first may be a machine that is down, and the name server gives it first each time."""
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
    """The system asks it for half a minute, and a lease is shorter. What is found in the end is used all the same."""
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
    assert asked == ["slow.example.org:7"], "it is still being asked"
    answered.set()
    assert woken.acquire(timeout=10)
    assert finder.dial_at() <= now
    assert finder.next(now) == (found, Key.of(bytes(32)))


def test_lookup_is_retried_when_thread_start_fails(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """A program at its limit of threads: a look-up that never began would be waited for until the process ends."""
    woken = threading.Semaphore(0)
    found = Endpoint("192.0.2.1:7", socket.AF_INET, ("192.0.2.1", 7))
    monkeypatch.setattr(resolve, "endpoints", lambda _: [found])
    finder = Finder(
        Settings(servers=("replica.example.org:7",), namespace="", secret=secret_file), lambda: 0.0, woken.release
    )

    def start(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with pytest.raises(GroupUnreachable, match=r"replica.example.org:7 failed: can't start new thread"):
            finder.next(0.0)
    finder.failed(0.0)
    assert finder.dial_at() < 1
    assert finder.next(1.0) is None
    assert woken.acquire(timeout=10)
    assert finder.next(1.0) == (found, Key.of(bytes(32)))


def services(*servers: str) -> list[Service]:
    """As name servers say it."""
    return [Service(host, int(port), 60.0) for host, _, port in (server.partition(":") for server in servers)]


def test_srv_target_without_address_is_skipped(monkeypatch: pytest.MonkeyPatch, serve: object) -> None:
    """A machine that was given up has still its SRV record, and no address any more."""
    monkeypatch.setattr(NameServers, "services", lambda *_: services("gone:7", "127.0.0.2:7", "127.0.0.3:7"))
    assert [found.name for found in resolve.endpoints("a.example.org")] == ["127.0.0.2:7", "127.0.0.3:7"]
    monkeypatch.setattr(NameServers, "services", lambda *_: services("gone:7", "gone:8"))
    with pytest.raises(GroupUnreachable, match="no address for the server gone:8"):
        resolve.endpoints("a.example.org")


def test_secret_read_is_retried_after_descriptor_exhaustion(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """What waits must not be refused for good because the process has too many files open for a moment."""
    finder = Finder(Settings(servers=("127.0.0.1:7",), namespace="", secret=secret_file), lambda: 0.0, print)

    def read(_: Path) -> bytes:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    with monkeypatch.context() as patch:
        patch.setattr("dthreading._client.discovery.client_credentials.load_keys", read)
        with pytest.raises(GroupUnreachable, match="Too many open files"):
            finder.next(0.0)
    finder.failed(0.0)
    assert finder.next(1.0) is not None


def test_missing_home_error_names_secret_file_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may run under a number that no user has."""

    def nobody(_: int) -> None:
        raise KeyError

    for variable in ("HOME", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", nobody)
    finder = Finder(Settings(servers=("127.0.0.1:7",), namespace=""), lambda: 0.0, print)
    with pytest.raises(NotAuthenticated, match="DTHREADING_SECRET_FILE"):
        finder.next(0.0)


def test_missing_secret_raises_before_dialing(tmp_path: Path) -> None:
    finder = Finder(Settings(servers=("127.0.0.1:7",), namespace="", secret=tmp_path / "none"), lambda: 0.0, print)
    with pytest.raises(NotAuthenticated, match="DTHREADING_SECRET_FILE"):
        finder.next(0.0)


def test_each_expands_group_name_to_replicas(monkeypatch: pytest.MonkeyPatch, serve: object) -> None:
    """`dthreading status` shows all of them, and a question to any goes on to the next when the first is down."""
    monkeypatch.setattr(NameServers, "services", lambda *_: services("127.0.0.1:7", "127.0.0.2:7"))
    assert list(resolve.each(("a.example.org", "10.1.2.3:7"))) == ["127.0.0.1:7", "127.0.0.2:7", "10.1.2.3:7"]

    monkeypatch.setattr(NameServers, "services", lambda *_: [])
    assert list(resolve.each(("a.example.org", "unix:/x"))) == ["a.example.org", "unix:/x"]


class Clock:
    """A finder for one group's name, whose look-ups end when the test looks."""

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
        return [endpoint._replace(lives_s=30.0) for endpoint in known]

    def ended(self) -> None:
        """The look-up that runs has ended."""
        assert self._woken.acquire(timeout=10)

    def dialed(self, now: float) -> str:
        """Where to, if that is known."""
        found = self.finder.next(now)
        return "" if found is None else found[0].name


def test_group_name_is_resolved_again_after_ttl(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """So a program knows where to go when no name server answers any more, because they went with the members."""
    at = Clock(monkeypatch, secret_file)
    assert at.dialed(0.0) == ""
    at.ended()
    assert at.dialed(0.0) == "192.0.2.1:7"
    at.finder.succeeded()
    assert at.finder.look_again(1.0) == 30.0
    assert at.asked == 1
    at.members = ["192.0.2.3:7"]
    at.finder.look_again(30.0)
    at.ended()
    assert at.finder.look_again(31.0) == 61.0
    at.members = []
    at.finder.route.lost(40.0)
    assert at.dialed(40.0) == "192.0.2.3:7"


def test_finder_resolves_again_when_all_members_were_replaced(
    monkeypatch: pytest.MonkeyPatch, secret_file: Path
) -> None:
    """He dials those whom he knew, and meanwhile the name is looked up, whatever time its records had."""
    at = Clock(monkeypatch, secret_file)
    at.dialed(0.0)
    at.ended()
    at.dialed(0.0)
    at.finder.succeeded()
    at.finder.route.told(at.members)
    at.finder.route.leads("192.0.2.2:7")
    at.members = ["192.0.2.8:7", "192.0.2.9:7"]
    at.finder.route.lost(5.0)
    assert at.dialed(5.0) == "192.0.2.2:7"
    at.ended()
    at.finder.failed(7.0)
    assert at.dialed(7.0) == "192.0.2.8:7"
