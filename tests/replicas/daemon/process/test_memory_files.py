# SPDX-License-Identifier: Apache-2.0
"""Passing a replica's key to `ssl` without a writable directory."""

import sys
from pathlib import Path

import pytest

from replicas.daemon.process.memory_files import as_file


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has paths for files in memory")
def test_as_file_works_without_memfd_create_or_temp_dir(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "nowhere"))
    with as_file(b"key") as path:
        assert Path(path).read_bytes() == b"key"
