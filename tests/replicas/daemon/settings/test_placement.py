# SPDX-License-Identifier: Apache-2.0
"""Working out the address that a replica advertises, the one that it binds, and its group's members."""

import socket
from pathlib import Path
from typing import Any

import pytest

from replicas.daemon.settings import placement
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import parse
from tests.replicas.daemon.settings.example_groups import FAR, THREE


def test_join_option_overrides_cluster_from_config_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a lost disk, the file's `cluster` still gives this replica's own address."""
    monkeypatch.setattr(placement, "is_on_this_machine", lambda member: member.host == "198.51.100.3")
    file = tmp_path / "server.toml"
    file.write_text(f"cluster = {FAR.split(',')}")
    options = parse(["--config", str(file), "--join", "198.51.100.2:7450", "--replace", "3"], {})
    assert options.join == (Address("198.51.100.2", 7450),)
    assert options.address == options.listen == Address("198.51.100.3", 7450)
    assert options.cluster == (options.address,)
    with pytest.raises(BadOptions, match="pass only one of the two"):
        parse(["--cluster", THREE, "--join", "127.0.0.1:7002"], {})


def test_advertise_address_may_differ_from_listen_address() -> None:
    """This is needed in a container or behind NAT."""
    options = parse(["--listen", "0.0.0.0:7000", "--advertise", "198.51.100.2:7450", "--cluster", FAR], {})
    assert (str(options.listen), str(options.address), options.replica) == ("0.0.0.0:7000", "198.51.100.2:7450", 2)
    options = parse(["--advertise", "198.51.100.1:7450"], {})
    assert (str(options.listen), str(options.address)) == ("0.0.0.0:7450", "198.51.100.1:7450")


def test_advertised_unix_socket_is_bound_by_default() -> None:
    options = parse(["--advertise", "unix:/run/replica"], {})
    assert str(options.listen) == "unix:/run/replica"


def test_replica_id_is_inferred_from_local_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """An operator runs the same command on all three hosts."""
    for number in (1, 2, 3):
        here = f"198.51.100.{number}"
        monkeypatch.setattr(placement, "is_on_this_machine", lambda member, here=here: member.host == here)
        for more in ([], ["--listen", "0.0.0.0:7450"]):
            options = parse(["--cluster", FAR, *more], {})
            assert (options.replica, str(options.address)) == (number, f"{here}:7450")


def test_join_defaults_to_source_address_towards_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(placement, "source_address_for", lambda server: "198.51.100.7")
    options = parse(["--join", "198.51.100.1:7450"], {})
    assert (str(options.listen), str(options.address)) == ("198.51.100.7:7450", "198.51.100.7:7450")


@pytest.mark.parametrize(
    ("machine", "name", "more", "bound"),
    [
        ("one", "one", (), "0.0.0.0"),
        ("One", "one.example.org", (), "0.0.0.0"),
        ("one.example.org", "one", (), "0.0.0.0"),
        ("one", "alias", ("--cluster", "alias:7450,far-2:7450,far-3:7450"), "0.0.0.0"),
        ("one", "alias", ("--join", "far-2:7450"), "0.0.0.0"),
        ("one", "alias", ("--join", "unknown:7450"), "0.0.0.0"),
        ("one", "alias", (), "alias"),
        ("one", "alias", ("--advertise", "far-1:7450", "--join", "far-2:7450"), "alias"),
        ("one", "alias", ("--cluster", "alias:7450,alias:7451,other:7452"), "alias"),
        ("one", "one.localhost", (), "one.localhost"),
        ("one.example.org", "one.test", (), "one.test"),
        ("one", "localhost.localdomain", (), "localhost.localdomain"),
        ("localhost.localdomain", "localhost.localdomain", (), "localhost.localdomain"),
    ],
)
def test_name_of_loopback_is_widened_only_if_others_must_reach_it(monkeypatch, machine, name, more, bound) -> None:
    """Debian resolves a machine's own name to 127.0.1.1, which other machines cannot reach."""
    monkeypatch.setattr(placement, "resolve", resolve_to_loopback)
    monkeypatch.setattr(socket, "gethostname", lambda: machine)
    assert str(parse(["--listen", f"{name}:7450", *more], {}).listen) == f"{bound}:7450"


def resolve_to_loopback(address: Address) -> list[tuple[int, str]]:
    if address.host == "unknown":
        return []
    return [(socket.AF_INET, "198.51.100.2" if address.host.startswith("far") else "127.0.1.1")]


@pytest.mark.parametrize(("peer", "bound"), [("far-2:7450", "0.0.0.0:7450"), ("other:7451", "alias:7450")])
def test_stored_peers_count_like_those_of_the_options(monkeypatch: pytest.MonkeyPatch, peer: str, bound: str) -> None:
    monkeypatch.setattr(placement, "resolve", resolve_to_loopback)
    address = Address.parse("alias:7450")
    for listen in (None, address):
        assert str(placement.address_to_bind(address, listen, [Address.parse(peer)])) == bound


def test_listen_fd_takes_address_from_socket() -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        options = parse(["--listen-fd", str(bound.fileno())], {})
        assert (options.listen.host, options.listen.port) == bound.getsockname()


@pytest.mark.parametrize(
    ("family", "name", "message"),
    [
        (socket.AF_UNIX, "\0here", "the abstract socket @here"),
        (socket.AF_UNIX, "", "no such socket"),
        (socket.AF_UNIX, "relative", "must be absolute"),
        (socket.AF_NETLINK, (0, 0), "no such socket"),
    ],
)
def test_listen_fd_with_unusable_socket_is_refused(
    family: int, name: Any, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its address cannot be advertised or dialed. systemd accepts `ListenStream=@here`."""
    monkeypatch.chdir(tmp_path)
    with socket.socket(family, socket.SOCK_RAW if family == socket.AF_NETLINK else socket.SOCK_STREAM) as bound:
        if name:
            bound.bind(name)
        with pytest.raises(BadOptions, match=message):
            parse(["--listen-fd", str(bound.fileno())], {})


@pytest.mark.parametrize("option", ["--cluster", "--join"])
@pytest.mark.parametrize("separator", [";", " "])
def test_list_with_wrong_separator_is_told_to_use_commas(option: str, separator: str) -> None:
    with pytest.raises(BadOptions, match="separate addresses with commas"):
        parse(["--listen", "127.0.0.1:7001", option, THREE.replace(",", separator)], {})
