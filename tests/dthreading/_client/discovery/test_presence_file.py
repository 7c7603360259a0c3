# SPDX-License-Identifier: Apache-2.0
"""The locked file that shows the embedded group that a program still runs."""

import fcntl

import pytest

from dthreading._client.discovery import embedded
from dthreading._client.discovery.embedded import present_nonce
from dthreading._system.nonces import presence_of
from dthreading._system.session_processes import PRESENT


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(embedded, "directory", lambda: str(tmp_path))
    monkeypatch.setattr(embedded, "_locked", [])
    (tmp_path / PRESENT).mkdir()
    yield tmp_path / PRESENT
    embedded._leave_to_parent()


def is_locked(path):
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def test_all_nonces_of_a_process_name_one_locked_file(folder):
    first, second = present_nonce(), present_nonce()
    (file,) = folder.iterdir()
    assert first != second
    assert file.name == presence_of(first) == presence_of(second)
    assert is_locked(file)


def test_file_is_locked_again_after_its_descriptor_was_closed(folder):
    file = folder / presence_of(present_nonce())
    embedded._locked[0].close()
    assert not is_locked(file)
    present_nonce()
    assert is_locked(file)


def test_nonce_is_made_without_the_folder(folder):
    """Replicas of version 0.1.0 make none."""
    folder.rmdir()
    assert present_nonce() != present_nonce()
    assert not folder.exists()
