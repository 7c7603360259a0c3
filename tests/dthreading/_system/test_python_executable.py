# SPDX-License-Identifier: Apache-2.0
"""Which Python a program starts, also if it runs inside another program."""

import sys

import pytest

from dthreading._system.processes import python_executable


@pytest.fixture
def prefixes(tmp_path, monkeypatch):
    """The paths at which a virtual environment and its base would have their Python."""
    pythons = []
    for attribute in ("exec_prefix", "base_exec_prefix"):
        monkeypatch.setattr(sys, attribute, str(tmp_path / attribute))
        (tmp_path / attribute / "bin").mkdir(parents=True)
        pythons.append(tmp_path / attribute / f"bin/python3.{sys.version_info.minor}{sys.abiflags}")
    return pythons


@pytest.mark.parametrize("executable", ["/opt/bin/python", "/opt/bin/python3.11", "/opt/MacOS/Python", ""])
def test_python_is_kept(prefixes, monkeypatch, executable):
    prefixes[0].touch(0o755)
    monkeypatch.setattr(sys, "executable", executable)
    assert python_executable() == executable


@pytest.mark.parametrize("executable", ["/usr/bin/uwsgi", "/usr/bin/uwsgi_python3", "/python/bin/host"])
def test_other_program_is_replaced_by_the_python_of_the_nearest_prefix(prefixes, monkeypatch, executable):
    monkeypatch.setattr(sys, "executable", executable)
    assert python_executable() == executable, "it may be a renamed Python"
    for python in reversed(prefixes):
        python.touch(0o755)
        assert python_executable() == str(python)
