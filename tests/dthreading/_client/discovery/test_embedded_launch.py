# SPDX-License-Identifier: Apache-2.0
"""What a program passes to the embedded replica that it starts."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from dthreading._client.discovery import embedded_start


@pytest.mark.parametrize("is_linux", [True, False])
def test_replica_gets_the_folder_of_psutil_only_outside_linux(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_linux: bool
) -> None:
    psutil = SimpleNamespace(__path__=[str(tmp_path / "psutil")])
    monkeypatch.setattr(embedded_start, "IS_LINUX", is_linux)
    monkeypatch.setattr(embedded_start, "load_psutil", lambda: psutil)
    assert (str(tmp_path.resolve()) in embedded_start._import_paths()) is not is_linux
