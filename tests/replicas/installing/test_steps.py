# SPDX-License-Identifier: Apache-2.0
"""The step that writes a file."""

import os
import shutil
from pathlib import Path

import pytest

from replicas.installing.systemd_service import StepFailed, perform, run_locally, write


def test_write_works_where_install_rejects_devices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script = f'#!/bin/sh\ncase "$*" in *" /dev/"*) exit 1;; esac\nexec {shutil.which("install")} "$@"\n'
    (tmp_path / "install").write_text(script)
    (tmp_path / "install").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    path = tmp_path / "a folder/bin/file"
    perform([write("it", str(path), "700", bytes(range(256)))], run_locally)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (bytes(range(256)), 0o700)
    assert list(path.parent.iterdir()) == [path]


def test_write_keeps_mode_of_existing_folder(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    perform([write("it", str(tmp_path / "file"), "644", b"")], run_locally)
    assert tmp_path.stat().st_mode & 0o777 == 0o700


def test_failed_write_reports_error_output(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(StepFailed, match="has failed: install: "):
        perform([write("it", str(tmp_path / "file/below"), "644", b"")], run_locally)


@pytest.mark.parametrize("received", [0, 3, 6])
def test_write_whose_input_is_cut_keeps_former_file(tmp_path: Path, received: int) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"former")
    step = write("it", str(path), "644", b"newer\0\n")
    with pytest.raises(StepFailed, match="has failed: the input is incomplete"):
        perform([step._replace(stdin=step.stdin[:received])], run_locally)
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == {path: b"former"}
    perform([step], run_locally)
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == {path: step.stdin}
