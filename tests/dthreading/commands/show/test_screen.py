# SPDX-License-Identifier: Apache-2.0
"""Scrolling in `dthreading top`."""

import re

import pytest

from dthreading.commands.show import top


@pytest.fixture(autouse=True)
def _terminal_of_eleven_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LINES", "11")
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(top, "REFRESH_S", 3600.0)


def numbered(count: int) -> list[top.Line]:
    return [top.Line(top.PLAIN, str(number)) for number in range(count)]


def last_screen(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return re.sub(r"\x1b\[[\d;]*[a-zA-Z]", "", capsys.readouterr().out.rpartition("\x1b[H")[2]).split("\n")


def viewer_with(*reads: bytes) -> top.Viewer:
    pending = iter(reads)
    return top.Viewer(lambda _: next(pending, b""))


@pytest.mark.parametrize(
    ("keys", "first"),
    [
        (b"\x1b[B\x1bOBj", 3), (b"\x1b[6~ k", 19), (b"\x1b[F", 25), (b"Gj\x1b[5~\x1b[A", 14), (b"G\x1b[H", 0),
        (b"kkj", 1), (b"\x1bOQ\x1b[1;5Cx\xff\x1b", 0),
    ],
)  # fmt: skip
def test_keys_scroll_within_the_lines(keys: bytes, first: int, capsys: pytest.CaptureFixture[str]) -> None:
    assert viewer_with(keys).show(numbered(35))
    *shown, footer = last_screen(capsys)
    assert shown == [str(number) for number in range(first, first + 10)]
    assert f" {25 - first} more lines" in footer


def test_position_survives_refresh_until_lines_become_fewer(capsys: pytest.CaptureFixture[str]) -> None:
    viewer = viewer_with(b" ")
    for count, first in (35, "10"), (40, "10"), (15, "5"), (11, "0"):
        viewer.show(numbered(count))
        assert last_screen(capsys)[0] == first


def test_q_ends_it_among_other_keys() -> None:
    assert not viewer_with(b"j", b"jq").show(numbered(35))
