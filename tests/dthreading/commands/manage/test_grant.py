# SPDX-License-Identifier: Apache-2.0
"""`dthreading grant` as documented: output redirected to a file, under the usual umask."""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path

import pytest

from dthreading.commands.cli import main
from dthreading.wire.auth.keys import load_keys, make_keys


def test_grant_redirected_to_file_gets_mode_600(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Programs would refuse a file that others can read."""
    secret, target = tmp_path / "secret", tmp_path / "orders.secret"
    make_keys(secret)
    former = os.umask(0o022)
    try:
        with target.open("w") as file:
            monkeypatch.setattr(sys, "stdout", file)
            assert main(["grant", "--namespace", "orders*", "--secret-file", str(secret)]) == 0
    finally:
        os.umask(former)
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert load_keys(target).first.grant
