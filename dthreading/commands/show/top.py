# SPDX-License-Identifier: Apache-2.0
"""`dthreading top`: the page's overview, live in a terminal; printed once if the output is not a terminal."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import select
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandFailed
from dthreading.commands.lookup import add_projects, described, place_of
from dthreading.commands.printing import cut, duration_of, escaped, print_json, say, table_of, who
from dthreading.commands.queries import ask_one, replicas_with_overview, settings_of
from dthreading.wire.admin.deadlocks import format_deadlock

__all__ = ["add_parser"]

ABOUT: Final = "show the live page in the terminal; q quits"

POLL_S: Final = 1.0

EVENTS_SHOWN: Final = 5
"""The most events on a live screen, whose other lines are for the objects."""

PLAIN, BOLD, FAINT, RED, YELLOW = "0", "1", "2", "1;31", "33"

_COUNTS: Final = ("queued", "unfinished", "failed", "delayed")

_KEY: Final = re.compile(rb"\x1b[\[O][\d;]*[A-Z~]|.", re.DOTALL)
"""One key: an escape sequence, or a byte."""

_LINES_OF_KEY: Final = {b"\x1b[A": -1, b"k": -1, b"\x1b[B": 1, b"j": 1}
_PAGES_OF_KEY: Final = {
    b"\x1b[5~": -1, b"b": -1, b"\x1b[6~": 1, b" ": 1,
    b"\x1b[H": -sys.maxsize, b"\x1b[1~": -sys.maxsize, b"g": -sys.maxsize,
    b"\x1b[F": sys.maxsize, b"\x1b[4~": sys.maxsize, b"G": sys.maxsize,
}  # fmt: skip
"""The arrow keys, Page Up and Down, Home and End; and the letters that `less` has for them."""

Line = tuple[str, str]
"""A style, and escaped text."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    watching = commands.add_parser("top", parents=[common], help=ABOUT, description=ABOUT)
    watching.add_argument("name", nargs="?", default="", metavar="NAME", help="only objects whose name contains this")
    watching.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    overviews = _Overviews(settings_of(arguments), arguments.name)
    overview = overviews.fetch()
    if arguments.json:
        print_json(overview)
    elif sys.stdout is None or not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        say("\n".join(text for _, text in _lines_of(overview)))
    else:
        with contextlib.suppress(KeyboardInterrupt), _screen() as read_keys:
            viewer = _Viewer(read_keys)
            failure: list[Line] = []
            while viewer.show([*failure, *_lines_of(overview, EVENTS_SHOWN)]):
                failure = []
                try:
                    overview = overviews.fetch()
                except CommandFailed as error:
                    failure = [(RED, escaped(f"This is what was last known. {error}"))]
    return 0


class _Overviews:
    """Fetches overviews, from one replica for as long as it answers."""

    def __init__(self, settings: Settings, part: str) -> None:
        self._settings = settings
        self._part = part
        self._server = ""

    def fetch(self) -> Any:
        server = self._server or replicas_with_overview(self._settings)[0]["asked"]
        self._server = ""  # if it fails, the next call chooses again
        overview = json.loads(ask_one(self._settings, server, "overview", self._part))
        self._server = server
        add_projects(self._settings, overview["objects"])
        return overview


@contextlib.contextmanager
def _screen() -> Iterator[Callable[[float], bytes]]:
    """Switches to the alternate screen. Yields a function that waits up to so many seconds for keys."""
    with contextlib.ExitStack() as stack:
        has_keys = sys.platform != "win32" and sys.stdin is not None and sys.stdin.isatty()
        if has_keys:
            import termios  # noqa: PLC0415 - not on Windows
            import tty  # noqa: PLC0415

            stack.callback(termios.tcsetattr, sys.stdin, termios.TCSAFLUSH, termios.tcgetattr(sys.stdin))
            tty.setcbreak(sys.stdin)

        def read_keys(timeout_s: float) -> bytes:
            if not has_keys:
                time.sleep(timeout_s)
            elif select.select([sys.stdin], [], [], timeout_s)[0]:
                return os.read(0, 1024) or b"q"
            return b""

        signal.signal(signal.SIGTERM, signal.default_int_handler)
        stack.callback(_write, "\x1b[?25h\x1b[?1049l")
        _write("\x1b[?1049h\x1b[?25l")
        yield read_keys


class _Viewer:
    """Shows as many lines as fit the terminal, and scrolls through the others."""

    def __init__(self, read_keys: Callable[[float], bytes]) -> None:
        self._read_keys = read_keys
        self._first = 0  # the index of the line at the top

    def show(self, lines: list[Line]) -> bool:
        """Shows them until the next overview is due. Returns False if q was pressed."""
        until_s = time.monotonic() + POLL_S
        while True:
            width, height = shutil.get_terminal_size()
            page = len(lines) if len(lines) <= height else max(1, height - 1)
            last = len(lines) - page
            self._first = min(self._first, last)
            where = f"{self._first} lines above, " if self._first else ""
            footer = [(FAINT, f"... {where}{last - self._first} more lines; arrow keys scroll")] if last else []
            _draw([*lines[self._first : self._first + page], *footer][:height], width)
            if (left_s := until_s - time.monotonic()) <= 0 or not (keys := self._read_keys(left_s)):
                return True
            for key in _KEY.findall(keys.replace(b"\x1bO", b"\x1b[")):  # some terminals send either
                if key in {b"q", b"Q"}:
                    return False
                step = _LINES_OF_KEY.get(key, 0) + page * _PAGES_OF_KEY.get(key, 0)
                self._first = max(0, min(self._first + step, last))


def _draw(lines: list[Line], width: int) -> None:
    styles = {} if not os.environ.get("NO_COLOR") else {RED: BOLD, YELLOW: PLAIN}
    drawn = (f"\x1b[2K\x1b[{styles.get(style, style)}m{cut(text, width - 1)}\x1b[0m" for style, text in lines)
    _write("\x1b[H" + "\n".join(drawn) + "\x1b[J")


def _write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def _lines_of(overview: dict[str, Any], events_max: int | None = None) -> list[Line]:
    """All of it, the most urgent first: a small terminal shows only the beginning."""
    totals = "".join(f"  {what} {count}" for what, count in overview["totals"].items())
    lines = [(BOLD, f"{_clock(overview['at'])}  group {overview['group']}{totals}")]
    for deadlock in overview["deadlocks"]:
        head, *waits = format_deadlock(deadlock)
        lines += [(RED, f"Deadlock: {head}"), *((PLAIN, f"  {wait}") for wait in waits)]
    lines += [(YELLOW, problem) for problem in overview["worries"]]
    for silent in overview["endangered"]:
        has = f"; it holds {', '.join(silent['holds'])}" if silent["holds"] else ""
        lines.append((YELLOW, f"{silent['label']} is silent: its lease ends in {silent['lease_left_s']:.0f} s{has}"))
    for entry in overview["objects"]:
        lines += _stuck(entry) if entry["is_stuck"] else ()
    lines = [(style, escaped(text)) for style, text in lines]
    members = [
        (str(one["replica"]), one["address"], one["role"], str(one["behind"]).replace("None", "-"), one["zone"] or "-")
        for one in overview["members"]
    ]
    lines += _table(("replica", "address", "role", "behind", "zone"), members)
    events = [(_clock(event["at"]), event["text"]) for event in overview["events"][:events_max]]
    lines += _table(("time", "within the last hour"), events)
    lines += _table((*_COUNTS, "oldest", "kind", "name", "namespace"), _queue_rows(overview["objects"]))
    columns = ("waiting", "longest", "kind", "name", "held by", "for", "at", "namespace")
    return lines + _table(columns, [_row(entry) for entry in overview["objects"]])


def _stuck(entry: dict[str, Any]) -> Iterator[Line]:
    count, since = entry["waiting"], duration_of(entry["waiters"][0])
    yield PLAIN, ""
    yield BOLD, f"{count} {'waits' if count == 1 else 'wait'} for {described(entry)}, {since}"
    for each in (entry, *entry["chain"]):
        waits = "" if each is entry else f"which waits for {described(each)}, "
        holder = next(iter(each["holders"]), None)
        more = f" and {len(each['holders']) - 1} more" if each["holders"][1:] else ""
        yield PLAIN, f"  {waits}held by {who(holder) if holder else 'nobody'}{more}"
        if holder and holder.get("line"):
            yield YELLOW, f"    at {holder['line']}"


def _queue_rows(objects: list[dict[str, Any]]) -> list[tuple[str, ...]]:
    """The queues that have any items or tasks, the fullest first."""
    queues = [entry for entry in objects if any(entry["backlog"].values())]
    return [
        (
            *(str(entry["backlog"].get(what, "-")) for what in _COUNTS),
            duration_of(entry.get("oldest", {})).removeprefix("for ") or "-",
            *(entry["kind"], entry["name"], place_of(entry)),
        )
        for entry in sorted(queues, key=lambda entry: -entry["backlog"]["queued"])
    ]


def _row(entry: dict[str, Any]) -> tuple[str, ...]:
    holder, first = ((entry[parties] or [{}])[0] for parties in ("holders", "waiters"))
    more = f" and {len(entry['holders']) - 1} more" if entry["holders"][1:] else ""
    return (
        str(entry["waiting"] or "-"),
        duration_of(first).removeprefix("for ") or "-",
        entry["kind"],
        entry["name"],
        "broken" if entry["fault"] else ("kept by " if entry["is_kept"] else "") + holder.get("label", "-") + more,
        duration_of(holder).removeprefix("for ") or "-",
        holder.get("line", "").replace("\\", "/").rpartition("/")[2] or "-",
        place_of(entry),
    )


def _table(columns: tuple[str, ...], rows: list[Any]) -> list[Line]:
    header, *others = table_of(columns, rows)
    return [(PLAIN, ""), (FAINT, header), *((PLAIN, row) for row in others)] if rows else []


def _clock(moment_s: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(moment_s))
