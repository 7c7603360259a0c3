# SPDX-License-Identifier: Apache-2.0
"""These tests are for macOS and Windows. On Linux, `make test-portable` and `make test-windows` run them."""

import contextlib

import pytest

from dthreading._system.platforms import IS_LINUX
from tests.system.laptops.laptop import Laptop

if IS_LINUX:
    collect_ignore_glob = ["test_*.py"]


@pytest.fixture
def laptop(tmp_path):
    assert not IS_LINUX, "use `make test-portable`: on Linux, commands that these tests expect to be refused would run"
    with contextlib.closing(Laptop(tmp_path / "Zo\u00eb \u041b")) as made:
        yield made
