# SPDX-License-Identifier: Apache-2.0
"""The folder of a parent's socket: who may enter it, what its lock shows, and when it is removed."""

import os
import stat
import sys
from pathlib import Path

import pytest

from dthreading._client.forking import parent_socket
from dthreading._client.forking.parent_socket import BASE, is_listening, reserve_address
from dthreading.wire.sockets import PATH_BYTES_MAX

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs flock")


@pytest.fixture(autouse=True)
def _own_base(monkeypatch, tmp_path):
    monkeypatch.setattr(parent_socket, "BASE", str(tmp_path))


def bind(address):
    """Makes a file in place of the socket, whose path would be too long here."""
    path = Path(os.fsdecode(address))
    path.touch()
    return path


def test_address_is_short_and_closed_to_other_users(tmp_path):
    with reserve_address() as address:
        assert stat.S_IMODE(bind(address).parent.stat().st_mode) == 0o700
        assert len(address.replace(bytes(tmp_path), BASE.encode())) <= PATH_BYTES_MAX


def test_parent_listens_while_its_user_locks_the_folder():
    with reserve_address() as address:
        assert is_listening(address, os.geteuid())
        assert not is_listening(address, os.geteuid() + 1)
    assert not is_listening(address, os.geteuid())


def test_next_parent_removes_only_abandoned_folders(tmp_path):
    new = tmp_path / "dthreading-fork-new"
    new.mkdir()
    with reserve_address() as running:
        in_use = bind(running)
        with reserve_address() as ended:
            abandoned = bind(ended).parent
        with reserve_address():
            assert (new.exists(), in_use.exists(), abandoned.exists()) == (True, True, False)
    assert not is_listening(ended, os.geteuid())


def test_abandoned_folder_of_other_user_stays(monkeypatch):
    with reserve_address() as address:
        path = bind(address)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with reserve_address():
        assert path.exists()
