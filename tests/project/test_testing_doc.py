# SPDX-License-Identifier: Apache-2.0
"""The example test files of the pages on testing pass as written: they show a bug and that it is detected."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGES = "".join((ROOT / "docs" / name).read_text(encoding="utf-8") for name in ("testing.md", "reference-testing.md"))
FILES = re.findall(r"^<!-- pytest ([^\n]+) -->\n```python\n(.*?)^```$", PAGES, re.MULTILINE | re.DOTALL)


def test_all_example_test_files_are_extracted() -> None:
    assert len(FILES) == PAGES.count("<!-- pytest ") >= 3


@pytest.mark.parametrize(("words", "text"), FILES, ids=[words for words, _ in FILES])
def test_example_test_file_passes(words: str, text: str, tmp_path: Path) -> None:
    *options, name = words.split()
    (tmp_path / name).write_text(text, encoding="utf-8")
    command = [sys.executable, "-W", "error", "-m", "pytest", "-q", "-p", "no:cacheprovider", *options, name]
    outside = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "DTHREADING_"))}
    environment = {**outside, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
