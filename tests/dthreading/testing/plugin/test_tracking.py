# SPDX-License-Identifier: Apache-2.0
"""Finding the line of a test that has made a call."""

import inspect
import sys
from pathlib import Path

import pytest

from dthreading.testing.plugin.isolation import _caller_line


@pytest.mark.skipif(sys.platform == "win32", reason="the working directory cannot be removed")
def test_line_is_found_after_working_directory_is_removed(tmp_path: Path) -> None:
    folder = tmp_path / "removed"
    folder.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        folder.rmdir()
        line = _caller_line(inspect.currentframe())
    assert line.startswith(f"{__file__}:")
