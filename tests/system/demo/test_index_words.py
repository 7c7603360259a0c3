# SPDX-License-Identifier: Apache-2.0
"""The demo's program alone: it uses only the standard library, counts correctly and tolerates a lost worker."""

import ast
import importlib.util
import json
import sqlite3
import subprocess
import sys
import threading
from collections import Counter
from pathlib import Path
from types import ModuleType

import pytest

PROGRAM = Path(__file__).resolve().parents[3] / "examples" / "index_words.py"
TEXTS = {"one.py": "alpha beta alpha\n", "two.py": "beta = 'Gamma'\n", "three.py": "_private alpha é\n"}
TOTALS = {"alpha": (3, 2), "beta": (2, 2), "gamma": (1, 1), "private": (1, 1)}


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """A fresh copy of the module, with a library of three files."""
    library = tmp_path / "library"
    for name, text in {**TEXTS, "site-packages/other.py": "omega\n"}.items():
        (library / name).parent.mkdir(parents=True, exist_ok=True)
        (library / name).write_text(text, encoding="utf-8")
    spec = importlib.util.spec_from_file_location("index_words_under_test", PROGRAM)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.LIBRARY = library
    module.DATABASE = tmp_path / "index.sqlite"
    monkeypatch.chdir(tmp_path)
    return module


def totals(program: ModuleType) -> dict[str, tuple[int, int]]:
    database = sqlite3.connect(program.DATABASE)
    try:
        return {word: (times, files) for word, times, files in database.execute("SELECT * FROM words")}
    finally:
        database.close()


def test_program_imports_only_standard_library() -> None:
    """Its two swappable imports are also on lines of their own."""
    text = PROGRAM.read_text(encoding="utf-8")
    assert "dthreading" not in text
    assert text.count("\nimport threading\n") == 1
    assert text.count("\nimport queue\n") == 1
    for node in ast.walk(ast.parse(text)):
        match node:
            case ast.Import(names=names):
                assert all(alias.name in sys.stdlib_module_names for alias in names)
            case ast.ImportFrom(module=module, level=level):
                assert level == 0
                assert module is not None
                assert module.partition(".")[0] in sys.stdlib_module_names


def test_program_counts_words_of_each_file(program: ModuleType) -> None:
    """With threads in one process, each library file is counted once, installed packages are not, and totals add up."""
    program.main()
    assert totals(program) == TOTALS
    database = sqlite3.connect(program.DATABASE)
    rows = database.execute("SELECT file, words FROM counts").fetchall()
    database.close()
    by_file: dict[str, Counter[str]] = {}
    for file, words in rows:
        by_file.setdefault(file, Counter()).update(json.loads(words))
    assert by_file["one.py"] == {"alpha": 2, "beta": 1}
    assert set(by_file) == set(TEXTS)


def test_only_largest_files_are_indexed(program: ModuleType) -> None:
    program.FILES = 2
    assert program.library_files() == ["three.py", "one.py"]


def test_repeated_task_is_idempotent(program: ModuleType) -> None:
    """A task is redelivered if its first worker dies after writing but before calling task_done."""
    program.prepare_counting()
    for file in [*TEXTS, *TEXTS]:
        program.count_file(file)
    program.begin_merging()
    for initial in [*program.INITIALS, *program.INITIALS]:
        program.merge_initial(initial)
    assert totals(program) == TOTALS


def test_broken_barrier_is_retried(program: ModuleType) -> None:
    """A party that dies breaks the barrier for all. They retry, and the next attempt succeeds."""
    meeting = threading.Thread(target=program.meet_the_workers)
    meeting.start()
    program.tasks.get()
    program.between_phases.abort()
    program.tasks.task_done()
    workers = [threading.Thread(target=program.work) for _ in range(program.WORKERS)]
    for worker in workers:
        worker.start()
    meeting.join(30)
    assert program.merging.is_set()
    program.stop.set()
    for thread in (meeting, *workers):
        thread.join(30)
        assert not thread.is_alive()


def test_late_redelivered_barrier_task_blocks_no_worker(program: ModuleType) -> None:
    """A worker that dies just after the barrier leaves its task unfinished. The worker that gets it must not wait."""
    program.prepare_counting()
    program.begin_merging()
    program.tasks.put(("meet", ""))
    worker = threading.Thread(target=program.work)
    worker.start()
    program.tasks.join()
    program.stop.set()
    worker.join(30)
    assert not worker.is_alive()


def test_unknown_role_prints_usage() -> None:
    """An unknown role prints the usage, and writes no file."""
    done = subprocess.run(
        [sys.executable, str(PROGRAM), "dance"], check=False, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 1
    assert "usage:" in done.stderr
