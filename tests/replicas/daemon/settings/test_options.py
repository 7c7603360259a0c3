# SPDX-License-Identifier: Apache-2.0
"""Parsing the server's options and configuration file, and the error messages for invalid ones."""

from __future__ import annotations

import pwd
import socket
from pathlib import Path
from typing import Any

import pytest

from replicas.daemon.dns_process import DnsProcess
from replicas.daemon.settings import placement
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.domain import DomainOptions
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.credentials import credentials

THREE = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
FAR = "198.51.100.1:7450,198.51.100.2:7450,198.51.100.3:7450"
"""Addresses that documents may name, and no machine has."""


def test_default_is_single_durable_replica_on_loopback(tmp_path: Path) -> None:
    options = parse([], {"XDG_STATE_HOME": str(tmp_path)})
    assert str(options.listen) == "127.0.0.1:7450"
    assert options.listen.is_local
    assert options.cluster == (options.listen,)
    assert options.replica == 1
    assert not options.memory
    assert options.data_dir == tmp_path / "dthreading" / "server"


def test_join_option_overrides_cluster_from_config_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its disk is lost, and the file says how the group began, and so where this replica is found."""
    monkeypatch.setattr(placement, "_is_here", lambda member: member.host == "198.51.100.3")
    file = tmp_path / "server.toml"
    file.write_text(f"cluster = {FAR.split(',')}")
    options = parse(["--config", str(file), "--join", "198.51.100.2:7450", "--replace", "3"], {})
    assert options.join == (Address("198.51.100.2", 7450),)
    assert options.address == options.listen == Address("198.51.100.3", 7450)
    assert options.cluster == (options.address,)
    with pytest.raises(BadOptions, match="give one of the two"):
        parse(["--cluster", THREE, "--join", "127.0.0.1:7002"], {})


def test_replica_id_is_position_in_cluster_list() -> None:
    options = parse(["--cluster", THREE, "--listen", "127.0.0.1:7002", "--memory"], {})
    assert options.replica == 2
    assert [str(member) for member in options.cluster] == THREE.split(",")


def test_command_line_overrides_file_and_file_overrides_defaults(tmp_path: Path) -> None:
    file = tmp_path / "replica.toml"
    file.write_text(
        'listen = "127.0.0.1:7003"\ncluster = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]\n'
        'data-dir = "/somewhere"\nlease = 3\nlog-json = true\n'
    )
    options = parse(["--config", str(file), "--listen", "127.0.0.1:7001"], {})
    assert options.replica == 1
    assert options.data_dir == Path("/somewhere")
    assert options.lease_s == 3.0
    assert options.log_json


def test_advertise_address_may_differ_from_listen_address() -> None:
    """In a container, or behind a translated address."""
    options = parse(["--listen", "0.0.0.0:7000", "--advertise", "198.51.100.2:7450", "--cluster", FAR], {})
    assert (str(options.listen), str(options.address), options.replica) == ("0.0.0.0:7000", "198.51.100.2:7450", 2)
    options = parse(["--advertise", "198.51.100.1:7450"], {})
    assert (str(options.listen), str(options.address)) == ("0.0.0.0:7450", "198.51.100.1:7450")


def test_replica_id_is_inferred_from_local_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """An operator gives one command three times."""
    for number in (1, 2, 3):
        here = f"198.51.100.{number}"
        monkeypatch.setattr(placement, "_is_here", lambda member, here=here: member.host == here)
        for more in ([], ["--listen", "0.0.0.0:7450"]):
            options = parse(["--cluster", FAR, *more], {})
            assert (options.replica, str(options.address)) == (number, f"{here}:7450")


def test_join_defaults_to_source_address_towards_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(placement, "_source_address_for", lambda server: "198.51.100.7")
    options = parse(["--join", "198.51.100.1:7450"], {})
    assert (str(options.listen), str(options.address)) == ("198.51.100.7:7450", "198.51.100.7:7450")


def test_host_name_resolving_to_loopback_listens_on_all_interfaces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian gives a machine's own name the address 127.0.1.1, which others take for themselves."""
    monkeypatch.setattr(placement, "_resolved", lambda address: [(socket.AF_INET, "127.0.1.1")])
    options = parse(["--listen", "one:7450"], {})
    assert (str(options.listen), str(options.address)) == ("0.0.0.0:7450", "one:7450")


def test_embedded_keeps_socket_and_data_in_its_directory(tmp_path: Path) -> None:
    options = parse(["--embedded", str(tmp_path), "--idle-exit", "1.5"], {})
    assert options.embedded
    assert options.data_dir.parent == tmp_path
    assert Path(options.listen.path).parent == tmp_path
    assert options.idle_exit_s == 1.5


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
    """Nobody can be told of it, or nobody could dial it. (systemd takes `ListenStream=@here`.)"""
    monkeypatch.chdir(tmp_path)
    with socket.socket(family, socket.SOCK_RAW if family == socket.AF_NETLINK else socket.SOCK_STREAM) as bound:
        if name:
            bound.bind(name)
        with pytest.raises(BadOptions, match=message):
            parse(["--listen-fd", str(bound.fileno())], {})


@pytest.mark.parametrize(
    ("text", "host", "port", "path"),
    [
        ("127.0.0.1:7450", "127.0.0.1", 7450, ""),
        ("localhost:0", "localhost", 0, ""),
        ("[::1]:7450", "::1", 7450, ""),
        ("unix:/run/x.sock", "", 0, "/run/x.sock"),
    ],
)
def test_address_parse_and_str_round_trip(text: str, host: str, port: int, path: str) -> None:
    address = Address.parse(text)
    assert address == Address(host, port, path)
    assert str(address) == text
    assert address.is_local


NO_ADDRESSES = ["", "7450", "127.0.0.1", "127.0.0.1:70000", "::1:7450", "unix:x", "a:b:1", "h:-1", "unix:/\udcff"]
"""The last one is a path that is not UTF-8: no other replica, and no client, could be told of it."""


@pytest.mark.parametrize("text", NO_ADDRESSES)
def test_invalid_address_raises_bad_options(text: str) -> None:
    with pytest.raises(BadOptions, match="is not an address"):
        Address.parse(text)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["--listen", "0.0.0.0:7450"], "name with --advertise"),
        (["--listen", "[::]:7450"], "name with --advertise"),
        (["--listen", "0.0.0.0:7450", "--cluster", FAR], "none of the members"),
        (["--cluster", FAR], "none of the members"),
        (["--listen", "0.0.0.0:7450", "--cluster", THREE], "are all this machine's"),
        (["--cluster", FAR.replace("198.51.100.3", "0.0.0.0")], "no address to find it at"),
        (["--join", "198.51.100.1:7450", "--listen", "127.0.0.1:7450"], "nobody there could reach"),
        (
            ["--advertise", "198.51.100.9:7450", "--cluster", FAR],
            "--advertise 198.51.100.9:7450 is not one of the members",
        ),
        (["--cluster", "127.0.0.1:7450,127.0.0.1:7451"], "1, 3, 5 or 7"),
        (["--cluster", "127.0.0.1:7450,127.0.0.1:7450,127.0.0.1:7451"], "names an address twice"),
        (["--cluster", THREE], "is not one of the members"),
        (["--cluster", THREE.replace("7002", "0"), "--listen", "127.0.0.1:7001"], "needs real ports"),
        (["--cluster", THREE.replace("127.0.0.1:7003", "198.51.100.1:1")], "means another replica on each machine"),
        (["--memory", "--data-dir", "/x"], "goes without --data-dir"),
        (["--embedded", "/x", "--memory"], "goes without --memory"),
        (["--embedded", "/x", "--cluster", THREE], "goes without --cluster"),
        (["--lease", "0.1"], "out of range"),
        (["--lease", "ten"], "--lease must be a number of seconds"),
        (["--heartbeat-ms", "1"], "too short"),
        (["--election-ms", "200", "--heartbeat-ms", "100"], "at least three times"),
        (["--connections-max", "1"], "too small"),
        (["--log-level", "loud"], "debug, info, warning, error"),
        (["--idle-exit", "0"], "more than 0"),
        (["--nonsense"], "--help` lists the options"),
        (["--config", "/does/not/exist.toml"], "No such file"),
        (["--listen-fd", "9999"], "not a bound socket"),
    ],
)
def test_invalid_options_raise_one_line_message(argv: list[str], message: str) -> None:
    with pytest.raises(BadOptions) as refusal:
        parse(argv, {})
    assert message in str(refusal.value)
    assert "\n" not in str(refusal.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("listen = 3", "must be a string"),
        ("lease = 'soon'", "must be a number"),
        ("memory = 2", "must be true or false"),
        ("heartbeat-ms = 1.5", "must be a whole number"),
        ("cluster = [1]", "must be a string"),
        ("lisen = 'x'", "unknown key 'lisen'"),
        ("config = 'x'", "unknown key 'config'"),
        ("= 3", "not a TOML file"),
    ],
)
def test_config_file_errors_include_file_name(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "replica.toml"
    file.write_text(text)
    with pytest.raises(BadOptions) as refusal:
        parse(["--config", str(file)], {})
    assert message in str(refusal.value)
    assert str(file) in str(refusal.value)


def test_config_file_with_byte_order_mark_is_accepted(tmp_path: Path) -> None:
    file = tmp_path / "replica.toml"
    file.write_bytes("\ufefflease = 3.0\r\n".encode())
    assert parse(["--config", str(file)], {}).lease_s == 3


@pytest.mark.parametrize(
    ("encoding", "message"), [("utf-16", "UTF-16: save it as UTF-8"), ("latin-1", r"UTF-8 \(line 2\)")]
)
def test_config_file_in_other_encoding_is_refused(tmp_path: Path, encoding: str, message: str) -> None:
    file = tmp_path / "replica.toml"
    file.write_text("lease = 3.0\n# für alle\n", encoding=encoding)
    with pytest.raises(BadOptions, match=message):
        parse(["--config", str(file)], {})


def test_missing_home_directory_error_names_option_to_set(monkeypatch: pytest.MonkeyPatch) -> None:
    """A container that runs under a number, as some do: nobody knows where its user keeps things."""

    def nobody(number: int) -> None:
        raise KeyError(number)

    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", nobody)
    with pytest.raises(BadOptions, match="no home directory: name one with --data-dir"):
        parse([], {})
    with pytest.raises(BadOptions, match="no home directory: name the secret's place with --secret-file"):
        credentials(parse(["--data-dir", "/d"], {}))


def test_dns_listen_defaults_to_replica_host() -> None:
    options = parse(["--listen", "127.0.0.2:7450", "--memory", "--domain", "Locks.Example.org."], {})
    assert options.names is not None
    assert (options.names.domain, str(options.names.listen)) == ("locks.example.org", "127.0.0.2:53")
    assert parse(["--memory"], {}).names is None


def test_route53_disables_name_server_unless_dns_listen_is_set() -> None:
    options = parse(["--memory", "--route53", "locks.example.org"], {})
    assert options.names == DomainOptions("locks.example.org", None, "locks.example.org")
    options = parse(["--memory", "--route53", "Z0123", "--domain", "a.org", "--dns-listen", "127.0.0.1:5353"], {})
    assert options.names == DomainOptions("a.org", Address("127.0.0.1", 5353), "Z0123")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--dns-listen", "127.0.0.1:5353"], "--domain gives: it is missing"),
        (["--route53", "Z0123"], "say with --domain which name in it is ours"),
        (["--domain", "a..b"], "is no DNS name"),
        (["--domain", "."], "is no DNS name"),
        (["--domain", "two words"], "is no DNS name"),
        (["--domain", f"{'a' * 64}.org"], "is no DNS name"),
        (["--domain", ".".join(["a" * 60] * 4)], "is no DNS name"),
        (["--domain", "example.org", "--listen", "unix:/run/x"], "unix:/run/x is this machine's alone"),
        (["--domain", "example.org", "--advertise", "one.Example.org:7450"], "nobody else would know its address"),
        (["--domain", "example.org", "--dns-listen", "53"], "is not an address"),
    ],
)
def test_invalid_domain_options_are_refused(arguments: list[str], message: str) -> None:
    with pytest.raises(BadOptions, match=message):
        parse([*arguments, "--memory"], {})


def test_dns_port_in_use_is_refused() -> None:
    """For each kind of socket: two that share one would answer half of the questions each."""
    for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
        with socket.socket(socket.AF_INET, kind) as other:
            other.bind(("127.0.0.1", 0))
            if kind == socket.SOCK_STREAM:
                other.listen()
            port = other.getsockname()[1]
            with pytest.raises(BadOptions, match=f"127.0.0.1:{port}: another process listens there already"):
                DnsProcess(DomainOptions("locks.example.org", Address("127.0.0.1", port), route53=""), None)
