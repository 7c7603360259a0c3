# SPDX-License-Identifier: Apache-2.0
"""A replica's key reaches `ssl` without a folder to write to."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from replicas.daemon.process.memory_files import as_file


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has paths for files in memory")
def test_also_on_an_interpreter_that_was_built_for_any_linux(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "nowhere"))
    with as_file(b"key") as path:
        assert Path(path).read_bytes() == b"key"
