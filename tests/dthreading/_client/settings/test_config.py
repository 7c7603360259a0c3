# SPDX-License-Identifier: Apache-2.0
"""Settings: their sources, their precedence, and the error message for each invalid value."""

import enum
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import dthreading
from dthreading._client.settings import config
from dthreading._system import start_directory
from dthreading.errors import WrongGroup
from dthreading.wire.auth.keys import default_secret_path


@pytest.fixture(autouse=True)
def unbound(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for variable in (
        *config.VARIABLES.values(),
        config.NAMING_VARIABLE,
        config.REDELIVER_VARIABLE,
        "DTHREADING_KEEP_LOCKS",
    ):
        monkeypatch.delenv(variable, raising=False)
    config.unbind()
    yield
    config.unbind()


def test_defaults_are_embedded_group_and_project_namespace() -> None:
    settings = config.current()
    assert settings.embedded
    assert settings.by_project
    assert (settings.lease, settings.patience) == (10.0, 2.0)
    assert not config.is_configured()


@pytest.mark.parametrize("given", [{"servers": "a:1"}, {"namespace": "tests"}])
def test_configuration_disables_project_namespace(given: dict[str, str]) -> None:
    config.configure(**given)  # type: ignore[arg-type]
    assert not config.current().by_project


def test_argument_overrides_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DTHREADING_SERVERS", "a:1,b:2")
    monkeypatch.setenv("DTHREADING_LEASE", "5")
    assert config.current().servers == ("a:1", "b:2")
    assert config.current().namespace == ""
    config.configure(servers=["c:3", "d:4"], lease=7)
    settings = config.current()
    assert (settings.servers, settings.lease) == (("c:3", "d:4"), 7.0)
    assert config.is_configured()


@pytest.mark.parametrize("servers", ["", []])
def test_empty_servers_raises(servers: str | list[str]) -> None:
    """It is probably empty by mistake, and the program would silently share nothing."""
    with pytest.raises(ValueError, match="servers is set and empty"):
        config.configure(servers=servers)


def test_enum_members_are_converted_to_their_values() -> None:
    here = enum.Enum("Here", {"SERVERS": "a:1", "NAMESPACE": "tests"}, type=str)
    config.configure(servers=here.SERVERS, namespace=here.NAMESPACE)
    settings = config.current()
    assert (settings.servers, settings.namespace, type(settings.namespace)) == (("a:1",), "tests", str)
    assert (os.environ["DTHREADING_SERVERS"], os.environ["DTHREADING_NAMESPACE"]) == ("a:1", "tests")


def test_children_inherit_value_of_enum_member_for_on_deadlock() -> None:
    mode = enum.Enum("Mode", {"RAISE": "raise"}, type=str)
    config.configure(on_deadlock=mode.RAISE)
    assert os.environ["DTHREADING_ON_DEADLOCK"] == "raise"


def test_configure_keeps_omitted_settings() -> None:
    config.configure(servers="a:1", namespace="tests")
    config.configure(lease=3)
    settings = config.current()
    assert (settings.servers, settings.namespace, settings.lease) == (("a:1",), "tests", 3.0)


def test_child_processes_inherit_settings() -> None:
    config.configure(servers=["c:3", "d:4"], namespace="shared", lease=7, patience=0.5, secret="/some/file")
    code = (
        "from dthreading._client.settings import config; s = config.current();"
        " print(s.servers, s.namespace, s.lease, s.secret)"
    )
    done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True)
    assert done.stdout.strip() == "('c:3', 'd:4') shared 7.0 /some/file"


def test_changing_group_after_first_use_raises() -> None:
    config.configure(servers="a:1")
    config.bind()
    config.configure(servers="a:1", lease=4)
    with pytest.raises(WrongGroup, match="before any lock"):
        config.configure(servers="b:1")
    assert config.current().servers == ("a:1",)
    assert os.environ["DTHREADING_SERVERS"] == "a:1"
    assert config.current().lease == 4.0


def test_dns_name_without_dnspython_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a call would wait for ever, since no server could ever be found."""
    monkeypatch.setitem(sys.modules, "dns", None)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match=r"needs dnspython: pip install dnspython, or use"):
        config.configure(servers="a:1,locks.example.org")
    config.configure(servers="a:1,unix:/b")


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("DTHREADING_SERVERS", "", "is set and empty"),
        ("DTHREADING_SERVERS", " ", "is set and empty"),
        ("DTHREADING_SERVERS", "host:port", "is not host:port"),
        ("DTHREADING_SERVERS", "a:1,,b:2", "is not host:port"),
        ("DTHREADING_SERVERS", "a:1,/run/d.sock", "'/run/d.sock' is a path: write unix:/run/d.sock"),
        ("DTHREADING_SERVERS", "a:99999", "is not host:port"),
        ("DTHREADING_SERVERS", "a b", "is not host:port"),
        ("DTHREADING_SERVERS", "127.0.0.1", "has no port"),
        ("DTHREADING_SERVERS", "a:1,10.0.0.7", "has no port"),
        ("DTHREADING_NAMESERVERS", "ns1.example.org", "is not the address of a name server"),
        ("DTHREADING_NAMESERVERS", "10.0.0.1:dns", "is not the address of a name server"),
        ("DTHREADING_LEASE", "soon", "is not a number of seconds"),
        ("DTHREADING_LEASE", "nan", "is not a number of seconds"),
        ("DTHREADING_LEASE", "0.1", "a lease is from 0.5"),
        ("DTHREADING_PATIENCE", "-1", "is not a number of seconds"),
        ("DTHREADING_NAMESPACE", "x" * 2000, "NAME_BYTES_MAX"),
    ],
)
def test_invalid_value_error_names_the_variable(
    monkeypatch: pytest.MonkeyPatch, variable: str, value: str, message: str
) -> None:
    monkeypatch.setenv(variable, value)
    with pytest.raises(ValueError, match=message) as error:
        config.current()
    assert variable in str(error.value)


def test_nameservers_accept_optional_port() -> None:
    config.configure(nameservers=["10.0.0.1", "10.0.0.2:5353", "2001:db8::1", "[2001:db8::2]:5353"])
    found = (("10.0.0.1", 53), ("10.0.0.2", 5353), ("2001:db8::1", 53), ("2001:db8::2", 5353))
    assert config.current().nameservers == found
    config.unbind()
    assert config.current().nameservers == ()


@pytest.mark.parametrize("namespace", [3, b"tests"])
def test_non_str_namespace_raises_type_error(namespace: object) -> None:
    """Otherwise the error would come much later, in the middle of a call."""
    with pytest.raises(TypeError, match=f"namespace must be a str, not {type(namespace).__name__}"):
        config.configure(namespace=namespace)  # type: ignore[arg-type]
    assert "DTHREADING_NAMESPACE" not in os.environ


@pytest.mark.parametrize(("value", "wrong"), [(7450, "int"), (b"a:1", "bytes"), ([("a", 7450)], "tuple")])
def test_addresses_of_another_type_raise_type_error_that_names_the_argument(value, wrong: str) -> None:
    advice = f'must be a str such as "host:port", or a list of them, not {wrong}$'
    for argument in "servers", "nameservers":
        with pytest.raises(TypeError, match=f"^{argument} {advice}"):
            config.configure(**{argument: value})
    with pytest.raises(TypeError, match=f"^servers {advice}"):
        dthreading.Group(value)


def test_servers_may_be_a_sequence_that_has_only_getitem() -> None:
    class Servers:
        def __getitem__(self, index: int) -> str:
            return ("a:1", "b:1")[index]

    config.configure(servers=Servers())  # type: ignore[arg-type]
    assert config.current().servers == ("a:1", "b:1")


def test_invalid_on_lost_raises() -> None:
    with pytest.raises(ValueError, match="neither a callable"):
        config.configure(on_lost="panic")
    config.configure(on_lost="interrupt")
    assert config.current().on_lost == "interrupt"


@pytest.mark.parametrize("servers", ["unix:/run/x", "[::1]:7450", "localhost:7450", "locks.example.org", "10.0.0.1:1"])
def test_servers_accepts_all_address_forms(servers: str) -> None:
    config.configure(servers=servers)
    assert config.current().servers == (servers,)


def test_relative_paths_survive_change_of_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "later").mkdir()
    (tmp_path / "later/secret").touch()
    (tmp_path / "client.toml").write_text('namespace = "shop"')
    monkeypatch.setattr(start_directory, "STARTED_IN", str(tmp_path))
    monkeypatch.setenv("DTHREADING_CONFIG", "client.toml")
    monkeypatch.chdir(tmp_path / "later")
    config.configure(secret="secret")
    monkeypatch.chdir("/")
    assert (config.current().namespace, config.current().secret) == ("shop", str(tmp_path / "later/secret"))


def test_path_from_environment_is_fixed_by_first_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", "/early")
    assert config.cached_path(default_secret_path).startswith("/early/")
    monkeypatch.setenv("XDG_CONFIG_HOME", "/first")
    config.bind()
    assert config.cached_path(default_secret_path).startswith("/first/")
    monkeypatch.setenv("XDG_CONFIG_HOME", "/later")
    assert config.cached_path(default_secret_path).startswith("/first/")


def test_forbidding_embedded_group_after_its_use_raises() -> None:
    config.bind()
    config.configure(embedded=True)
    with pytest.raises(WrongGroup, match="after the first use"):
        config.configure(embedded=False)


def test_forbidding_embedded_group_after_use_of_servers_is_accepted() -> None:
    config.configure(servers="a:1")
    config.bind()
    config.configure(embedded=False)
    assert not config.current().has_no_group


def test_invalid_value_of_embedded_is_refused() -> None:
    with pytest.raises(ValueError, match="embedded must be 0 or 1, not 'never'"):
        config.configure(embedded="never")  # type: ignore[arg-type]
