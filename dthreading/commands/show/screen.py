# SPDX-License-Identifier: Apache-2.0
"""A full-screen view of styled lines that can be scrolled, for `dthreading top`."""

import contextlib
import os
import re
import select
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from dthreading.commands.printing import cut

__all__ = ["BOLD", "FAINT", "PLAIN", "RED", "YELLOW", "Line", "Viewer", "alternate_screen"]

REFRESH_S: Final = 1.0
"""How long the same lines are shown."""

# Styles, as parameters of the terminal's escape sequence.
PLAIN: Final = "0"
BOLD: Final = "1"
FAINT: Final = "2"
RED: Final = "1;31"
YELLOW: Final = "33"

_WITHOUT_COLOR: Final = {RED: BOLD, YELLOW: PLAIN}

_ENTER_SCREEN: Final = "\x1b[?1049h\x1b[?25l"  # switches to the alternate screen, and hides the cursor
_LEAVE_SCREEN: Final = "\x1b[?25h\x1b[?1049l"
_CURSOR_HOME: Final = "\x1b[H"
_ERASE_LINE: Final = "\x1b[2K"
_ERASE_BELOW: Final = "\x1b[J"

_KEY: Final = re.compile(rb"\x1b[\[O][\d;]*[A-Z~]|.", re.DOTALL)
"""One key: an escape sequence, or a byte."""

_ALL_PAGES: Final = sys.maxsize

# How far each key scrolls down. The letters are those of `less`.
_LINES_OF_KEY: Final = {
    b"\x1b[A": -1, b"k": -1,  # Up
    b"\x1b[B": 1, b"j": 1,  # Down
}  # fmt: skip
_PAGES_OF_KEY: Final = {
    b"\x1b[5~": -1, b"b": -1,  # Page Up
    b"\x1b[6~": 1, b" ": 1,  # Page Down
    b"\x1b[H": -_ALL_PAGES, b"\x1b[1~": -_ALL_PAGES, b"g": -_ALL_PAGES,  # Home
    b"\x1b[F": _ALL_PAGES, b"\x1b[4~": _ALL_PAGES, b"G": _ALL_PAGES,  # End
}  # fmt: skip

_STDIN: Final = 0
_READ_BYTES: Final = 1024

type _ReadKeys = Callable[[float], bytes]
"""Waits up to that many seconds for input, and returns it; empty if there was none."""


class Line(NamedTuple):
    """One line of the view."""

    style: str
    """One of the styles above."""
    text: str
    """The caller must escape control characters before the line is shown."""


@contextlib.contextmanager
def alternate_screen() -> Iterator[_ReadKeys]:
    """Switches to the alternate screen. Yields the function that reads keys, for a `Viewer`."""
    with contextlib.ExitStack() as stack:
        read_keys = _read_no_keys
        if sys.platform != "win32" and sys.stdin is not None and sys.stdin.isatty():
            import termios  # noqa: PLC0415 - not on Windows
            import tty  # noqa: PLC0415

            stack.callback(termios.tcsetattr, sys.stdin, termios.TCSAFLUSH, termios.tcgetattr(sys.stdin))
            tty.setcbreak(sys.stdin)
            read_keys = _read_keys
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that SIGTERM restores the terminal too
        stack.callback(_write, _LEAVE_SCREEN)
        _write(_ENTER_SCREEN)
        yield read_keys


def _read_keys(timeout_s: float) -> bytes:
    readable, _, _ = select.select([sys.stdin], [], [], timeout_s)
    if not readable:
        return b""
    return os.read(_STDIN, _READ_BYTES) or b"q"  # the end of the input quits too


def _read_no_keys(timeout_s: float) -> bytes:
    time.sleep(timeout_s)
    return b""


class Viewer:
    """Shows as many lines as fit the terminal, and scrolls through the others."""

    def __init__(self, read_keys: _ReadKeys) -> None:
        self._read_keys = read_keys
        self._top_index = 0  # the index of the line at the top

    def show(self, lines: list[Line]) -> bool:
        """Shows the lines for `REFRESH_S`. Returns False if q was pressed."""
        until_s = time.monotonic() + REFRESH_S
        while True:
            page_size = self._draw_page(lines)
            left_s = until_s - time.monotonic()
            if left_s <= 0:
                return True
            keys = self._read_keys(left_s)
            if not keys:
                return True
            for key in _split_keys(keys):
                if key in {b"q", b"Q"}:
                    return False
                step = _LINES_OF_KEY.get(key, 0) + page_size * _PAGES_OF_KEY.get(key, 0)
                self._top_index = max(0, min(self._top_index + step, len(lines) - page_size))

    def _draw_page(self, lines: list[Line]) -> int:
        """Draws the lines that fit the terminal at its present size, and returns their number."""
        width, height = shutil.get_terminal_size()
        page_size = _page_size(len(lines), height)
        hidden = len(lines) - page_size
        self._top_index = min(self._top_index, hidden)  # the lines may be fewer now, or the terminal taller
        visible = lines[self._top_index : self._top_index + page_size]
        if hidden:
            visible.append(_footer(above=self._top_index, below=hidden - self._top_index))
        _draw(visible[:height], width)  # a terminal with one row has no room for the footer
        return page_size


def _page_size(line_count: int, height: int) -> int:
    """How many of the lines are shown at once. If they do not all fit, the footer takes a row."""
    if line_count <= height:
        return line_count
    return max(1, height - 1)


def _split_keys(data: bytes) -> list[bytes]:
    """Splits the input into keys. Some terminals begin a sequence with ESC O, which is treated as ESC [."""
    return _KEY.findall(data.replace(b"\x1bO", b"\x1b["))


def _footer(above: int, below: int) -> Line:
    text = f"{below} more lines; arrow keys scroll"
    if above:
        text = f"{above} lines above, {text}"
    return Line(FAINT, f"... {text}")


def _draw(lines: list[Line], width: int) -> None:
    """Overwrites the screen. The last column stays empty, since some terminals wrap as soon as it is written."""
    rows = [_ERASE_LINE + _styled(style, cut(text, width - 1)) for style, text in lines]
    _write(_CURSOR_HOME + "\n".join(rows) + _ERASE_BELOW)


def _styled(style: str, text: str) -> str:
    if os.environ.get("NO_COLOR"):
        style = _WITHOUT_COLOR.get(style, style)
    return f"\x1b[{style}m{text}\x1b[{PLAIN}m"


def _write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()
