# SPDX-License-Identifier: Apache-2.0
"""A child of `multiprocessing` gets its parent's settings and project, whatever environment it starts with."""

import multiprocessing
import os
import pickle
import sys
from unittest import mock

import pytest

from dthreading._client.settings import child_processes, projects


@pytest.fixture
def inherited(monkeypatch):
    """The configuration that `multiprocessing` pickles for each child."""
    configuration = {}
    monkeypatch.setattr(multiprocessing.current_process(), "_config", configuration)
    monkeypatch.setattr(projects, "_inherited", "/shop")
    return configuration


def test_child_gets_settings_as_they_are_at_its_start(inherited):
    child_processes.install()
    with mock.patch.dict(os.environ, {"DTHREADING_LEASE": "5", "OTHER": "parent"}, clear=True):
        pickled = pickle.dumps(inherited)
    of_fork_server = {"DTHREADING_LEASE": "9", "DTHREADING_NAMESPACE": "old", "OTHER": "server"}
    with mock.patch.dict(os.environ, of_fork_server, clear=True):
        pickle.loads(pickled)
        assert dict(os.environ) == {"DTHREADING_LEASE": "5", "OTHER": "server"}


def test_child_and_grandchild_get_the_project(inherited):
    child_processes.install()
    for _ in range(2):
        pickled = pickle.dumps(inherited)
        projects.inherit("/elsewhere")
        inherited = pickle.loads(pickled)
        assert projects.program() == "/shop"


def test_install_does_not_import_multiprocessing(monkeypatch):
    monkeypatch.delitem(sys.modules, "multiprocessing.process")
    child_processes.install()
    assert "multiprocessing.process" not in sys.modules
