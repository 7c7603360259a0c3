# SPDX-License-Identifier: Apache-2.0
"""One path for each file, on file systems that ignore case and the composition of accents."""

import os

import pytest

from dthreading._system.modules import project_root


@pytest.fixture(autouse=True)
def outside_linux(monkeypatch):
    monkeypatch.setattr(project_root, "IS_LINUX", False)


def test_names_are_spelled_as_listed(tmp_path, monkeypatch):
    folder = tmp_path / "Caf\u00e9" / "Shop"
    folder.mkdir(parents=True)
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "exists", lambda _: True)
        found = project_root.real_path(str(tmp_path / "CAFE\u0301" / "shop"))
    assert found == str(folder)


def test_other_case_is_another_file_where_case_matters(tmp_path):
    (tmp_path / "Shop").mkdir()
    other = tmp_path / "shop"
    assert project_root.real_path(str(other)).endswith("Shop") == other.exists()
