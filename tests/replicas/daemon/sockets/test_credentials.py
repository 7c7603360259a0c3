# SPDX-License-Identifier: Apache-2.0
"""Loading a replica's credentials from its options, and reloading their files."""

from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading.wire.auth.grants import Grant
from dthreading.wire.auth.keys import Key, Keys
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.credentials import Credentials, TlsUnavailable
from replicas.daemon.startup.start_mode import load_credentials
from tests.dthreading.wire.auth.admission import is_admitted
from tests.replicas.daemon.certificate_authority import Authority

OLD, NEW = b"o" * 32, b"n" * 32


@pytest.fixture
def secret_file(tmp_path: Path) -> Path:
    return tmp_path / "secret"


def write(path: Path, *lines: str) -> None:
    path.touch(0o600)
    path.write_text("".join(f"{line}\n" for line in lines))


def load(secret_file: Path, *arguments: str) -> Credentials:
    return load_credentials(
        parse(["--data-dir", f"{secret_file}.data", "--secret-file", str(secret_file), *arguments], {})
    )


def test_missing_secret_is_created_once(secret_file: Path) -> None:
    keys = load(secret_file).keys
    assert keys == Keys.of(bytes.fromhex(secret_file.read_text())) == load(secret_file).keys


def test_private_unix_socket_needs_no_secret(secret_file: Path, tmp_path: Path) -> None:
    assert load(secret_file, "--listen", f"unix:{tmp_path}/socket").keys is None
    assert not secret_file.exists()


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ("--join 127.0.0.1:7451", "copy it there from one of the members"),
        ("--advertise one:7450 --cluster one:7450,two:7450,three:7450", "make it on one machine"),
    ],
)
def test_secret_shared_with_other_replicas_is_not_created(secret_file: Path, arguments: str, advice: str) -> None:
    with pytest.raises(BadOptions, match=advice):
        load(secret_file, *arguments.split())
    assert not secret_file.exists()


def test_grant_in_place_of_secret_is_refused(secret_file: Path) -> None:
    write(secret_file, f"{Grant('group', 'id')} {OLD.hex()}")
    with pytest.raises(BadOptions, match="holds a grant, which is for clients"):
        load(secret_file)


def test_reload_picks_up_rotation_and_revocation_once(secret_file: Path) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    assert loaded.reload() == ""
    write(secret_file, NEW.hex(), OLD.hex(), "revoked 1f")
    assert loaded.reload().endswith("revoked is 1f")
    assert loaded.keys == Keys((Key.of(NEW), Key.of(OLD)), frozenset({"1f"}))
    assert loaded.identities(Address("one", 7450)) == [Key.of(NEW)]
    assert loaded.reload() == ""


@pytest.mark.parametrize(
    ("harm", "error"),
    [
        (lambda path: write(path, "half"), "(line 1) does not hold"),
        (lambda path: path.chmod(0o644), "can be read by others"),
        (Path.unlink, "secret: No such file"),
    ],
)
def test_reload_of_unusable_file_keeps_keys_and_reports_error_until_it_is_mended(
    secret_file: Path, harm: Callable[[Path], None], error: str
) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    harm(secret_file)
    assert (loaded.reload(), loaded.reload(), loaded.keys) == ("", "", Keys.of(OLD))
    assert error in loaded.error
    write(secret_file, OLD.hex())
    secret_file.chmod(0o600)
    loaded.reload()
    assert not loaded.error


@pytest.mark.parametrize("line", [OLD.hex() + NEW.hex(), NEW.hex() + OLD.hex(), f"{OLD.hex()} {NEW.hex()}"])
def test_two_secrets_on_one_line_are_reported_and_lock_nobody_out(secret_file: Path, line: str) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    write(secret_file, line)
    assert (loaded.reload(), loaded.reload()) == ("", "")
    assert "on a line of its own" in loaded.error
    assert loaded.keys == Keys.of(OLD, bytes.fromhex(line)), "a program that starts now may read the same file"
    write(secret_file, OLD.hex(), NEW.hex())
    assert loaded.reload().startswith("the secret file has changed")
    assert (loaded.keys, loaded.error) == (Keys.of(OLD, NEW), "")


def test_revocation_in_a_file_with_joined_secrets_takes_effect(secret_file: Path) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    write(secret_file, OLD.hex() + NEW.hex(), "revoked intern")
    assert "revoked is intern" in loaded.reload()
    assert loaded.keys == Keys.of(OLD, OLD + NEW)._replace(revoked=frozenset({"intern"}))
    assert "on a line of its own" in loaded.error


@pytest.mark.parametrize("longer", [OLD + NEW[:31], NEW[:31] + OLD, NEW + OLD + NEW], ids=["end", "start", "both"])
def test_longer_secret_that_is_not_two_secrets_replaces_the_former_one(secret_file: Path, longer: bytes) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    write(secret_file, longer.hex())
    assert loaded.reload().startswith("the secret file has changed")
    assert (loaded.keys, loaded.error) == (Keys.of(longer), "")


@pytest.mark.parametrize("known", [OLD, OLD + NEW], ids=["former file", "restarted"])
def test_replica_with_joined_secrets_reaches_a_peer_that_knows_either(secret_file: Path, known: bytes) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    write(secret_file, OLD.hex() + NEW.hex())
    loaded.reload()
    (identity,) = loaded.identities(Address.parse("127.0.0.1:7"))
    assert is_admitted(identity, known)


def test_joined_secret_is_dropped_when_the_former_file_is_put_back(secret_file: Path, tmp_path: Path) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    former = secret_file.rename(tmp_path / "former")
    write(secret_file, OLD.hex() + NEW.hex())
    loaded.reload()
    former.replace(secret_file)
    assert loaded.reload().startswith("the secret file has changed")
    assert loaded.keys == Keys.of(OLD)


def test_secret_that_extends_the_former_one_can_replace_it_in_three_steps(secret_file: Path) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    for secrets in ((OLD, OLD + NEW), (OLD + NEW, OLD), (OLD + NEW,)):
        write(secret_file, *(secret.hex() for secret in secrets), "#" * len(secrets[0]))
        loaded.reload()
        assert (loaded.keys, loaded.error) == (Keys.of(*secrets), "")


def test_certificate_follows_first_secret_after_reload(secret_file: Path) -> None:
    write(secret_file, OLD.hex())
    loaded = load(secret_file)
    before = loaded.binding_of(loaded.new_server_channel())
    write(secret_file, NEW.hex(), OLD.hex())
    loaded.reload()
    fresh = Credentials(Keys.of(NEW))
    assert loaded.binding_of(loaded.new_server_channel()) == fresh.binding_of(fresh.new_server_channel()) != before


def test_secret_and_issued_certificate_are_both_tried_over_tcp(secret_file: Path, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    write(secret_file, OLD.hex())
    write(tmp_path / "names", "name=replica role=peer")
    files = {"cert": authority.issue("replica"), "ca": authority.file, "names": tmp_path / "names"}
    loaded = load(secret_file, *(f"--tls-{name}={path}" for name, path in files.items()))
    key, issued = loaded.identities(Address("one", 7450))
    assert (key, issued.certificate) == (Key.of(OLD), str(files["cert"]))
    assert loaded.identities(Address.parse("unix:/socket")) == [key]


@pytest.mark.parametrize("keys", [None, Keys(())])
def test_accept_without_secret_raises_unencrypted(keys: Keys | None) -> None:
    with pytest.raises(TlsUnavailable, match="has no secret"):
        Credentials(keys).new_server_channel()


def test_replica_without_secret_or_certificate_dials_without_identity() -> None:
    assert Credentials(Keys(())).identities(Address("localhost", 7450)) == [None]


def test_reload_reports_certificate_that_only_openssl_can_read(secret_file: Path, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    write(tmp_path / "names", "name=replica role=peer")
    files = {"cert": authority.issue("replica"), "ca": authority.file, "names": tmp_path / "names"}
    loaded = load(secret_file, *(f"--tls-{name}={path}" for name, path in files.items()))
    files["cert"].write_text(files["cert"].read_text().replace(" CERTIFICATE", " TRUSTED CERTIFICATE"))
    assert loaded.reload() == ""
    assert "cannot be parsed" in loaded.error
