# SPDX-License-Identifier: Apache-2.0
"""Telling from the embedded group's directory whether its replica is of an earlier release."""

import os

import pytest

from dthreading._system.embedded_folder import has_older_replica, write_version


@pytest.fixture
def directory(tmp_path):
    (tmp_path / "replica").mkdir()
    (tmp_path / "replica/lock").write_text(f"{os.getpid()}\n")
    (tmp_path / "socket").touch()
    return tmp_path


@pytest.mark.parametrize(("running", "is_older"), [("0.9.1", True), ("0.10.0", False), ("1.0.0", False)])
def test_versions_are_compared_as_numbers(directory, running, is_older):
    write_version(str(directory), running)
    assert has_older_replica(str(directory), "0.10.0") is is_older


def test_replica_that_has_recorded_no_version_is_older(directory):
    assert has_older_replica(str(directory), "0.5.0")
    (directory / "version").write_text("0.5.0 0\n")
    assert has_older_replica(str(directory), "0.5.0")


@pytest.mark.parametrize("name", ["version", "replica/lock"])
@pytest.mark.parametrize("content", [b"", b"\xff"])
def test_unreadable_file_replaces_no_replica(directory, name, content):
    (directory / name).write_bytes(content)
    assert not has_older_replica(str(directory), "0.5.0")


def test_group_without_a_socket_has_no_replica(directory):
    (directory / "socket").unlink()
    assert not has_older_replica(str(directory), "0.5.0")
