# SPDX-License-Identifier: Apache-2.0
"""Suggesting a `unix:` address when a user gives a bare path."""

from pathlib import Path

import pytest

from dthreading._system.config_files import suggested_unix_address


def test_suggested_unix_address_makes_path_absolute(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ada")
    assert suggested_unix_address("/run/d.sock") == "unix:/run/d.sock"
    assert suggested_unix_address("./d.sock") == f"unix:{tmp_path}/d.sock"
    assert suggested_unix_address("../d.sock") == f"unix:{tmp_path.parent}/d.sock"
    assert suggested_unix_address("~/d.sock") == "unix:/home/ada/d.sock"
    assert suggested_unix_address("~nobody-of-that-name/d.sock").startswith("unix:/")


@pytest.mark.parametrize("address", ["localhost:7450", "[::1]:7450", "unix:/run/d.sock", "locks.example.org", ""])
def test_suggested_unix_address_is_empty_for_addresses(address: str) -> None:
    assert suggested_unix_address(address) == ""
