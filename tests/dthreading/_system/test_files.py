# SPDX-License-Identifier: Apache-2.0
"""The errors for a file of credentials that this process may not read."""

import contextlib
import os
import tempfile
import tomllib  # noqa: F401 - the other user may be unable to import it later
from pathlib import Path

import pytest

from dthreading._client.discovery.credentials import read_key
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth import tls_channel
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.credentials import CertificateFiles
from replicas.daemon.startup.start_mode import load_credentials

USER = 12345

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")


@contextlib.contextmanager
def as_user():
    group, groups = os.getegid(), os.getgroups()
    os.setgroups([])
    os.setegid(USER)
    os.seteuid(USER)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


@pytest.fixture
def secret():
    """A link to root's file, as Kubernetes mounts it without `fsGroup`. Other users cannot enter `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name).resolve()
        (folder / "data").mkdir()
        (folder / "data" / "secret").write_text("ab" * 32)
        os.chown(folder / "data" / "secret", 0, 0)
        for path, mode in {".": 0o755, "data": 0o755, "data/secret": 0o440}.items():
            (folder / path).chmod(mode)
        (folder / "secret").symlink_to("data/secret")
        yield folder / "secret"


def start_replica(path):
    load_credentials(parse(["--memory", "--listen", "127.0.0.1:0", "--secret-file", str(path)], {}))


def check_certificate(path):
    tls_channel._check_readable(str(path))


def read_names(path):
    CertificateFiles(certificates=None, names=path, choose=None)


def read_server_settings(path):
    """The Deployment mounts this file with the secret, and reads it first."""
    parse(["--config", str(path)], {})


READERS = [read_key, start_replica, check_certificate, read_names, read_server_settings]


@pytest.mark.parametrize("read", READERS)
def test_unreadable_file_is_reported_with_its_owner_and_mode(secret, read):
    with as_user(), pytest.raises((NotAuthenticated, BadOptions)) as raised:
        read(secret)
    message = str(raised.value)
    assert "the file has owner 0, group 0 and mode 0440" in message
    assert f"this process has user {USER} and group {USER}" in message
    assert "fsGroup" in message
    assert "copy" not in message


@pytest.mark.parametrize("owner", [(USER, 0), (0, USER)], ids=["user", "group"])
def test_file_is_readable_after_the_advised_change(secret, owner):
    os.chown(secret, *owner)
    with as_user():
        assert read_key(secret).secret == bytes.fromhex("ab" * 32)


@pytest.mark.parametrize("read", READERS)
def test_closed_folder_is_reported_instead_of_the_file(secret, read):
    folder = secret.with_name("data")
    folder.chmod(0o700)
    with as_user(), pytest.raises((NotAuthenticated, BadOptions), match=f"the folder {folder} has owner 0, .* 0700"):
        read(secret)


def test_missing_file_is_reported_with_the_advice_to_copy_it(secret):
    with as_user(), pytest.raises(NotAuthenticated, match=r"No such file.*other hosts need a copy"):
        read_key(secret.with_name("missing"))
