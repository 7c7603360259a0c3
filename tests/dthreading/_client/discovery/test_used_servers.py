# SPDX-License-Identifier: Apache-2.0
"""The record of the servers that each project has used."""

import pytest

from dthreading._client.discovery import intended_group
from dthreading._client.settings import environment_check, runner_detection


@pytest.fixture
def folder(monkeypatch, tmp_path):
    """The folder of the records, for a process outside any test run."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in environment_check.SET_BY_HARNESS:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(runner_detection, "environment_of_runner", lambda: None)
    return tmp_path / "dthreading" / intended_group.FOLDER


@pytest.mark.usefixtures("folder")
def test_each_project_has_its_latest_servers_until_it_is_forgotten():
    intended_group.record("/shop", ("old:1",))
    intended_group.record("/shop", ("a:1", "unix:/a, b/socket"))
    intended_group.record("/blog\n", ("b:1",))
    assert intended_group.of_project("/shop") == ["a:1", "unix:/a, b/socket"]
    assert (intended_group.of_project("/blog\n"), intended_group.of_project("/wiki")) == (["b:1"], [])
    assert [intended_group.forget("/shop") for _ in range(2)] == [True, False]
    assert (intended_group.of_project("/shop"), intended_group.of_project("/blog\n")) == ([], ["b:1"])


def test_unchanged_record_is_not_written_again(folder):
    intended_group.record("/shop", ("a:1",))
    (file,) = folder.iterdir()
    inode = file.stat().st_ino
    intended_group.record("/shop", ("a:1",))
    assert file.stat().st_ino == inode


def test_folder_that_cannot_be_made_is_no_error(folder):
    folder.parent.touch()
    intended_group.record("/shop", ("a:1",))
    assert intended_group.of_project("/shop") == []


@pytest.mark.parametrize("is_harness", [False, True])
def test_test_run_neither_reads_nor_changes_the_records(folder, monkeypatch, is_harness):
    intended_group.record("/shop", ("a:1",))
    if is_harness:
        monkeypatch.setenv("DTHREADING_TEST_MACHINE", "1")
    else:
        monkeypatch.setattr(runner_detection, "environment_of_runner", lambda: intended_group.os.environ)
    intended_group.record("/blog", ("b:1",))
    assert (intended_group.of_project("/shop"), intended_group.forget("/shop")) == ([], False)
    assert len(list(folder.iterdir())) == 1


def test_record_is_no_sign_for_a_namespace_that_has_not_used_the_servers(folder, monkeypatch):
    monkeypatch.setattr(intended_group, "NAMESPACES_MAX", 2)
    for namespace in "oldest", "eu", "", "us":
        intended_group.record("/shop", ("a:1",), namespace)
    found = [bool(intended_group.of_project("/shop", namespace)) for namespace in ("", "eu", "us", "oldest", "trial")]
    assert found == [True, True, True, False, False]
