# SPDX-License-Identifier: Apache-2.0
"""The example test files of docs/testing.md pass as written: they show a bug and that it is detected."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "testing.md").read_text(encoding="utf-8")
FILES = re.findall(r"^<!-- pytest ([^\n]+) -->\n```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def test_all_example_test_files_are_extracted() -> None:
    assert len(FILES) == PAGE.count("<!-- pytest ") >= 3


@pytest.mark.parametrize(("words", "text"), FILES, ids=[words for words, _ in FILES])
def test_example_test_file_passes(words: str, text: str, tmp_path: Path) -> None:
    *options, name = words.split()
    (tmp_path / name).write_text(text, encoding="utf-8")
    command = [sys.executable, "-W", "error", "-m", "pytest", "-q", "-p", "no:cacheprovider", *options, name]
    outside = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "DTHREADING_"))}
    environment = {**outside, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
