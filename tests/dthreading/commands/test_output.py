# SPDX-License-Identifier: Apache-2.0
"""Table output: column alignment with unusual names."""

import pytest

from dthreading.commands.output import print_table


def test_one_long_cell_does_not_widen_column(capsys: pytest.CaptureFixture[str]) -> None:
    long = "a" * 300
    print_table(("name", "held by"), [("orders", "worker.py"), (long, "report.py")])
    header, first, second = capsys.readouterr().out.splitlines()
    assert header == "NAME    HELD BY"
    assert first == "orders  worker.py"
    assert second == f"{long}  report.py", "nothing of it is lost"


def test_column_of_only_long_cells_stays_aligned(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("address", "role"), [("a" * 80, "leader")])
    header, row = capsys.readouterr().out.splitlines()
    assert header.index("ROLE") == row.index("leader")


def test_columns_align_with_wide_and_combining_characters(capsys: pytest.CaptureFixture[str]) -> None:
    """Some characters take two places on a terminal, and some none."""
    print_table(("name", "held by"), [("\u9396", "x"), ("e\u0301", "x"), ("ab", "x")])
    _, *rows = capsys.readouterr().out.splitlines()
    assert rows == ["\u9396    x", "e\u0301     x", "ab    x"]
