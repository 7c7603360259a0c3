# SPDX-License-Identifier: Apache-2.0
"""Which directory is recorded when the module is imported."""

import multiprocessing.process
import runpy
import sys

from dthreading._system import start_directory


def recorded():
    return runpy.run_path(start_directory.__file__)["STARTED_IN"]


def test_working_directory_is_recorded(tmp_path, monkeypatch):
    monkeypatch.delitem(sys.modules, "multiprocessing.process")
    monkeypatch.chdir(tmp_path)
    assert recorded() == str(tmp_path)


def test_multiprocessing_child_records_directory_of_parent(monkeypatch):
    monkeypatch.setattr(multiprocessing.process, "ORIGINAL_DIR", "/srv/shop")
    assert recorded() == "/srv/shop"


def test_removed_directory_is_recorded_as_root(tmp_path, monkeypatch):
    monkeypatch.delitem(sys.modules, "multiprocessing.process")
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()
    assert recorded() == "/"


def test_relative_path_is_located_in_working_directory_before_start_directory(tmp_path, monkeypatch):
    (tmp_path / "later").mkdir()
    for name in "first", "both", "later/both":
        (tmp_path / name).touch()
    monkeypatch.setattr(start_directory, "STARTED_IN", str(tmp_path))
    monkeypatch.chdir(tmp_path / "later")
    found = [start_directory.located(path) for path in ("first", "both", "neither", "")]
    assert found == [str(tmp_path / "first"), "both", "neither", ""]
