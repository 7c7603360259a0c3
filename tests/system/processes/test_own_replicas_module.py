# SPDX-License-Identifier: Apache-2.0
"""A project that has a module `replicas.py` of its own, which hides the server's package."""

import subprocess
import sys
from pathlib import Path

import pytest

from replicas.daemon.disk import damage_advice


@pytest.fixture
def project(tmp_path):
    (tmp_path / "replicas.py").write_text("print('the project has run')\n")
    return tmp_path


def run_in(project, *words):
    done = subprocess.run([sys.executable, *words], cwd=project, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def test_recover_unsafe_does_not_run_it(project):
    said = run_in(project, "-m", "dthreading", "recover-unsafe", "missing", "new", "--listen", "127.0.0.1:1", "--yes")
    assert "the project has run" not in said
    assert "missing" in said


def test_advised_recovery_does_not_search_the_current_folder():
    assert " -P -m dthreading " in damage_advice._recover_command(Path("old"), Path("new"), "127.0.0.1:1")


def test_local_group_names_it(project):
    said = run_in(project, "-c", "from dthreading.testing import local; local.group().__enter__()")
    assert f"ImportError: {project / 'replicas.py'} hides dthreading's package `replicas`" in said
