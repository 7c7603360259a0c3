# SPDX-License-Identifier: Apache-2.0
"""Which credentials a client uses for an endpoint, and the errors for a secret that cannot be read."""

import errno
import os
import pwd
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from dthreading._client.discovery import credentials
from dthreading._client.discovery.credentials import read_key, with_credentials
from dthreading._client.discovery.endpoints import Finder
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.settings.config import Settings
from dthreading.errors import GroupUnreachable, NotAuthenticated
from dthreading.wire.auth.grants import Grant, moment_of
from dthreading.wire.auth.keys import Certificates, Key
from tests.dthreading._client.log_messages import logged_by
from tests.dthreading.wire.auth.admission import is_admitted

TCP = Endpoint("127.0.0.1:7", socket.AF_INET, ("127.0.0.1", 7))
UNIX = Endpoint("unix:/run/x", socket.AF_UNIX, "/run/x")
KEY = Key.of(bytes(32))


@pytest.fixture
def settings(secret_file):
    return Settings(servers=(TCP.name,), secret=secret_file)


def write_grant(path, until=""):
    path.write_text(f"{Grant(KEY.group, 'ada', until=until)} {bytes(32).hex()}")


@pytest.mark.parametrize("endpoint", [TCP, UNIX])
def test_secret_leaves_endpoint_unchanged(settings, endpoint):
    assert with_credentials(settings, endpoint) == (endpoint, KEY)


def test_certificates_replace_secret_and_need_tls(settings):
    certificates = Certificates("me.pem")
    endpoint, identity = with_credentials(settings._replace(certificates=certificates), TCP)
    assert (endpoint.forces_tls, identity) == (True, certificates)


def test_grant_needs_tls_and_is_not_used_on_unix_socket(settings, secret_file):
    write_grant(secret_file)
    endpoint, key = with_credentials(settings, TCP)
    assert (endpoint.forces_tls, Grant.parse(key.grant).id) == (True, "ada")
    assert with_credentials(settings, UNIX) == (UNIX, None)


def test_unix_socket_needs_no_secret(settings, secret_file):
    assert with_credentials(settings._replace(servers=()), UNIX) == (UNIX, None)
    secret_file.unlink()
    assert with_credentials(settings, UNIX) == (UNIX, None)


def test_grant_that_expires_soon_warns_once_a_day(settings, secret_file, monkeypatch, caplog):
    write_grant(secret_file, until="2030-01-01")
    monkeypatch.setattr(credentials, "_warned", {})
    counts = []
    for days_left in (365, 1.5, 1.4, 0.5):
        now_s = moment_of("2030-01-01") - days_left * 86400
        monkeypatch.setattr(credentials, "time", SimpleNamespace(time=lambda: now_s))
        with_credentials(settings, TCP)
        counts.append(len(logged_by(credentials, caplog)))
    assert counts == [0, 1, 1, 2]


def test_read_key_keeps_advice_about_permissions(secret_file):
    secret_file.chmod(0o644)
    with pytest.raises(NotAuthenticated, match="run chmod 600"):
        read_key(secret_file)


@pytest.mark.parametrize(
    "harm",
    [
        lambda path: path.chmod(0o644),
        lambda path: path.write_text("half"),
        lambda path: path.write_text(KEY.secret.hex() + "ab" * 32),
        Path.unlink,
    ],
    ids=["mode", "half written", "two secrets on one line", "removed"],
)
def test_unusable_secret_file_gives_last_key_and_one_warning_until_it_is_mended(secret_file, harm, capsys):
    assert read_key(secret_file) == KEY
    harm(secret_file)
    assert [read_key(secret_file), read_key(secret_file)] == [KEY, KEY]
    (warning,) = capsys.readouterr().err.splitlines()
    assert str(secret_file) in warning
    secret_file.write_text("cd" * 32)
    secret_file.chmod(0o600)
    assert read_key(secret_file) == Key.of(bytes.fromhex("cd" * 32))


def test_client_with_joined_secrets_reaches_a_replica_that_knows_either(secret_file, settings):
    """A replica that has started since the file was changed knows only the whole line."""
    added = b"n" * 32
    read_key(secret_file)
    secret_file.write_text(KEY.secret.hex() + added.hex())
    for _ in range(2):
        identity = with_credentials(settings, TCP).identity
        assert is_admitted(identity, KEY.secret)
        assert is_admitted(identity, KEY.secret + added)
        assert not is_admitted(identity, added)


def test_process_that_has_changed_its_user_keeps_its_key_without_a_warning(secret_file, monkeypatch, capsys):
    read_key(secret_file)
    secret_file.unlink()
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    assert read_key(secret_file) == KEY
    assert not capsys.readouterr().err


def test_secret_read_is_retried_after_descriptor_exhaustion(monkeypatch: pytest.MonkeyPatch, secret_file: Path) -> None:
    """Waiting calls must not fail for good because the process briefly has too many open files."""
    finder = Finder(Settings(servers=("127.0.0.1:7",), namespace="", secret=secret_file), lambda: 0.0, print)

    def read(_: Path) -> bytes:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    with monkeypatch.context() as patch:
        patch.setattr("dthreading._client.discovery.credentials.load_keys", read)
        with pytest.raises(GroupUnreachable, match="Too many open files"):
            finder.next(0.0)
    finder.failed(0.0)
    assert finder.next(1.0) is not None


def test_missing_home_error_names_secret_file_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may run under a user id that has no passwd entry."""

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
