# SPDX-License-Identifier: Apache-2.0
"""Resolving the names of servers and groups to addresses."""

import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dns.message
import dns.rcode
import pytest

from dthreading._client.discovery import name_servers, resolve
from dthreading._client.discovery.name_servers import NameServers, ServiceRecord
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.process import logger
from dthreading.errors import GroupUnreachable
from tests.dthreading._client.discovery.lookups import names
from tests.fake_name_server import name_server, records


def forget(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """Makes `getaddrinfo` fail for that name."""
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
    assert not path.is_tcp
    assert resolve.numeric("replica.example.org:7") is None
    assert resolve.numeric("example.org") is None
    assert resolve.numeric("localhost:7") is None, "localhost is left to the system's lookup"


def test_localhost_is_resolved_by_getaddrinfo(monkeypatch: pytest.MonkeyPatch) -> None:
    """Many systems list ::1 first, and a replica listens on the address that its system gives."""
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


def test_name_without_srv_uses_addresses_and_default_port(serve: Callable[..., None]) -> None:
    """Some DNS providers do not support SRV records."""
    serve("@ 60 A 192.0.2.1", "@ 60 A 192.0.2.2", "@ 60 AAAA 2001:db8::3")
    assert set(names()) == {"192.0.2.1:7450", "192.0.2.2:7450", "[2001:db8::3]:7450"}


@pytest.mark.usefixtures("etc")
@pytest.mark.parametrize(("failures", "warnings"), [(0, 0), (1, 0), (100, 1)])
def test_failed_srv_lookup_is_logged_once_unless_a_retry_is_answered(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, failures: int, warnings: int
) -> None:
    codes = [dns.rcode.SERVFAIL] * failures

    def answer(packet: bytes) -> bytes | None:
        reply = dns.message.make_response(dns.message.from_wire(packet))
        if reply.question[0].rdtype.name == "SRV" and codes:
            reply.set_rcode(codes.pop())
            return reply.to_wire()
        return records("locks.example.org", "@ 60 A 192.0.2.1")(packet)

    monkeypatch.setattr(logger, "_logged", set())
    with name_server(answer) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", address)
        assert names() == names() == ["192.0.2.1:7450"]
    assert len(caplog.messages) == warnings
    assert all("SERVFAIL" in message and "port 7450" in message for message in caplog.messages)


def test_hosts_file_overrides_dns(serve: Callable[..., None], etc: Path) -> None:
    serve("_dthreading._tcp 30 SRV 0 0 7 one", "one 60 A 192.0.2.1")
    (etc / "hosts").write_text("192.0.2.8 other one.locks.example.org # locks.example.org\n")
    assert names() == names("one.locks.example.org:7") == ["192.0.2.8:7"]


def test_dual_stack_replica_is_one_server_with_two_endpoints(serve: Callable[..., None]) -> None:
    """Commands address it by its name, which its certificate contains."""
    serve("_dthreading._tcp 30 SRV 0 0 7 one", "one 60 A 192.0.2.1", "one 60 AAAA 2001:db8::1")
    (server,) = resolve.each(["locks.example.org"])
    found = [(endpoint.name, endpoint.host) for endpoint in resolve.endpoints(server)]
    assert found == [("192.0.2.1:7", "one.locks.example.org"), ("[2001:db8::1]:7", "one.locks.example.org")]


@pytest.mark.parametrize(
    ("server", "message"),
    [("a..b", "empty or too long"), ("x" * 64 + ":7", "empty or too long"), ("locks.example.org", "no group is there")],
)
def test_name_without_address_raises_unreachable(server: str, message: str, serve: Callable[..., None]) -> None:
    serve("_dthreading._tcp 30 SRV 0 0 0 .")
    with pytest.raises(GroupUnreachable, match=message):
        names(server)


def test_missing_dnspython_error_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, name_servers.__name__)
    monkeypatch.setitem(sys.modules, "dns.exception", None)  # type: ignore[arg-type]
    with pytest.raises(GroupUnreachable, match=r"pip install dnspython"):
        resolve.endpoints("locks.example.org")


def services(*servers: str) -> list[ServiceRecord]:
    """The SRV records for these "host:port" strings."""
    return [ServiceRecord(host, int(port), 60.0) for host, _, port in (server.partition(":") for server in servers)]


def test_srv_target_without_address_is_skipped(monkeypatch: pytest.MonkeyPatch, serve: object) -> None:
    """A retired machine may still have its SRV record, but no address."""
    monkeypatch.setattr(NameServers, "services", lambda *_: services("gone:7", "127.0.0.2:7", "127.0.0.3:7"))
    assert [found.name for found in resolve.endpoints("a.example.org")] == ["127.0.0.2:7", "127.0.0.3:7"]
    monkeypatch.setattr(NameServers, "services", lambda *_: services("gone:7", "gone:8"))
    with pytest.raises(GroupUnreachable, match="no address for the server gone:8"):
        resolve.endpoints("a.example.org")


def test_each_expands_group_name_to_replicas(monkeypatch: pytest.MonkeyPatch, serve: object) -> None:
    """`dthreading status` shows all of them, and a query goes on to the next when the first is down."""
    monkeypatch.setattr(NameServers, "services", lambda *_: services("127.0.0.1:7", "127.0.0.2:7"))
    assert list(resolve.each(("a.example.org", "10.1.2.3:7"))) == ["127.0.0.1:7", "127.0.0.2:7", "10.1.2.3:7"]

    monkeypatch.setattr(NameServers, "services", lambda *_: [])
    assert list(resolve.each(("a.example.org", "unix:/x"))) == ["a.example.org", "unix:/x"]
