# SPDX-License-Identifier: Apache-2.0
"""What people write where we read it."""

from __future__ import annotations

from pathlib import Path

import pytest

from dthreading._system.text import suggested_unix_address


def test_a_path_is_shown_as_it_has_to_be_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ada")
    assert suggested_unix_address("/run/d.sock") == "unix:/run/d.sock"
    assert suggested_unix_address("./d.sock") == f"unix:{tmp_path}/d.sock"
    assert suggested_unix_address("../d.sock") == f"unix:{tmp_path.parent}/d.sock"
    assert suggested_unix_address("~/d.sock") == "unix:/home/ada/d.sock"
    assert suggested_unix_address("~nobody-of-that-name/d.sock").startswith("unix:/")


@pytest.mark.parametrize("address", ["localhost:7450", "[::1]:7450", "unix:/run/d.sock", "locks.example.org", ""])
def test_an_address_is_no_path(address: str) -> None:
    assert suggested_unix_address(address) == ""
