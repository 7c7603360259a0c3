# SPDX-License-Identifier: Apache-2.0
"""`dthreading top`: shows the web page's overview of the group in a terminal.

If the output is a terminal, the overview fills the screen, is refreshed regularly, and can be scrolled. Otherwise it is
printed once. The first part of this module is the full-screen view, which knows only styled lines. The second part
fetches the overview from a replica, and turns it into such lines.
"""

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
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from dthreading._client.discovery.advice import with_group
from dthreading._client.settings.config import Settings
from dthreading._system.advice import escape_controls
from dthreading.commands.common import CommandFailed, Subcommands
from dthreading.commands.output import (
    and_more,
    cut,
    described,
    duration_cell,
    duration_of,
    object_for_json,
    place_of,
    print_json,
    say,
    table_of,
    who,
)
from dthreading.commands.queries import add_projects, ask_one, configure_client, replicas_with_overview
from dthreading.wire.admin.answers import ShownAge, ShownParty, ShownRates
from dthreading.wire.admin.deadlocks import format_deadlock
from dthreading.wire.admin.listing import period_of
from dthreading.wire.admin.status import BEING_ASKED, OverviewDocument, OverviewMember, OverviewObject

# --- The full-screen view

REFRESH_S: Final = 1.0
"""The time between two refreshes of the screen."""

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
"""A function that waits up to the given seconds for input, and returns it. The result is empty if there was none."""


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
        page_size = len(lines) if len(lines) <= height else max(1, height - 1)  # the footer takes a row
        hidden = len(lines) - page_size
        self._top_index = min(self._top_index, hidden)  # the lines may be fewer now, or the terminal taller
        visible = lines[self._top_index : self._top_index + page_size]
        if hidden:
            visible.append(_footer(above=self._top_index, below=hidden - self._top_index))
        _draw(visible[:height], width)  # a terminal with one row has no room for the footer
        return page_size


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


# --- The subcommand

ABOUT: Final = "show the live page in the terminal; q quits"

EVENTS_SHOWN: Final = 5
"""The most events that a live screen shows, so that there is space for the objects."""

MEMBERS_WAIT_S: Final = 8.0
"""How long a single overview waits for all members: the replica's timeout, and two of its usual rounds of asking."""

POLL_S: Final = 0.25
"""How often the overview is fetched during that wait."""

_BACKLOG_COLUMNS: Final = ("queued", "unfinished", "failed", "delayed")

_RATE_COLUMNS: Final = ("puts", "finishes", "failures")


def add_parser(commands: Subcommands, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("top", parents=[common], help=ABOUT, description=ABOUT)
    parser.add_argument("name", nargs="?", default="", metavar="NAME", help="only objects whose name contains this")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    overviews = _Overviews(configure_client(arguments), arguments.name)
    if arguments.json:
        overview = overviews.fetch_complete()
        print_json({**overview, "objects": list(map(object_for_json, overview["objects"]))})
    elif not _can_redraw():
        say("\n".join(line.text for line in _lines_of(overviews.fetch_complete())))
    else:
        overview = overviews.fetch()
        with contextlib.suppress(KeyboardInterrupt), alternate_screen() as read_keys:
            _watch(Viewer(read_keys), overviews, overview)
    return 0


def _can_redraw() -> bool:
    """Whether the output is a terminal that understands escape sequences."""
    return sys.stdout is not None and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


def _watch(viewer: Viewer, overviews: _Overviews, overview: OverviewDocument) -> None:
    """Shows `overview` and the following ones, until the user quits. After a failure, the last one stays visible."""
    failure: list[Line] = []
    while viewer.show([*failure, *_lines_of(overview, EVENTS_SHOWN)]):
        failure = []
        try:
            overview = overviews.fetch()
        except CommandFailed as error:
            failure = [Line(RED, escape_controls(f"This overview is out of date. {error}"))]


class _Overviews:
    """Fetches overviews. It stays with one replica for as long as that replica answers."""

    def __init__(self, settings: Settings, name_filter: str) -> None:
        self._settings = settings
        self._name_filter = name_filter
        self._server: str | None = None
        """The address of the replica that answered the last query."""

    def fetch(self) -> OverviewDocument:
        server = self._server
        if server is None:
            replica, *_ = replicas_with_overview(self._settings)
            server = replica["asked"]
        self._server = None  # if the query fails, the next call chooses a replica again
        overview: OverviewDocument = json.loads(ask_one(self._settings, server, "overview", self._name_filter))
        self._server = server
        overview["worries"] = list(map(with_group, overview["worries"]))
        for deadlock in overview["deadlocks"]:
            deadlock["cure"] = with_group(deadlock.get("cure", ""))
        # A replica of release 0.15.0 has the stuck objects only among the others.
        overview.setdefault("stuck", [entry for entry in overview["objects"] if entry["is_stuck"]])
        add_projects(self._settings, [*overview["objects"], *overview["stuck"]])
        for event in overview["events"]:
            event["text"] = with_group(event["text"])
        return overview

    def fetch_complete(self) -> OverviewDocument:
        """Like `fetch`, but waits for the members that are still being asked."""
        deadline_s = time.monotonic() + MEMBERS_WAIT_S
        overview = self.fetch()
        while any(member["role"] == BEING_ASKED for member in overview["members"]) and time.monotonic() < deadline_s:
            time.sleep(POLL_S)
            overview = self.fetch()
        return overview


def _lines_of(overview: OverviewDocument, events_max: int | None = None) -> list[Line]:
    """Returns the lines of the whole overview. The most urgent come first, since a small terminal shows only those."""
    members = [_member_row(member) for member in overview["members"]]
    events = [(_time_of_day(event["at"]), event["text"]) for event in overview["events"][:events_max]]
    queues = [entry for entry in overview["objects"] if any(entry["backlog"].values())]
    active = [entry for entry in overview["objects"] if "rates" in entry and any(_rate_counts(entry["rates"]))]
    active.sort(key=lambda entry: -sum(_rate_counts(entry["rates"])))
    queues.sort(key=lambda entry: -entry["backlog"]["queued"])
    objects = [_object_row(entry) for entry in overview["objects"]]

    lines = [Line(style, escape_controls(text)) for style, text in _headlines(overview)]
    lines += _table(("replica", "address", "role", "behind", "zone"), members)
    lines += _table(("time", _period_of_events(overview)), events, has_commands=True)
    lines += _table((*_BACKLOG_COLUMNS, "oldest", "kind", "name", "namespace"), [_queue_row(entry) for entry in queues])
    lines += _table((*_RATE_COLUMNS, "in the last", "kind", "name", "namespace"), list(map(_rates_row, active)))
    lines += _table(("waiting", "longest", "kind", "name", "held by", "for", "at", "namespace"), objects)
    return lines


def _period_of_events(overview: OverviewDocument) -> str:
    """Returns the heading that says which period the events cover. `page.js` has the same words."""
    if (since_s := overview.get("events_since")) is None:
        return "within the last hour"
    return f"since the {'restart' if overview['has_restarted'] else 'start'} at {_time_of_day(since_s)}"


def _headlines(overview: OverviewDocument) -> Iterator[Line]:
    """Yields the title, and the lines about everything that needs attention. The text is not escaped yet."""
    totals = "".join(f"  {name} {count}" for name, count in overview["totals"].items())
    yield Line(BOLD, f"{_time_of_day(overview['at'])}  group {overview['group']}{totals}")
    for deadlock in overview["deadlocks"]:
        head, *waits = format_deadlock(deadlock)
        yield Line(RED, f"Deadlock: {head}")
        for wait in waits:
            yield Line(PLAIN, f"  {wait}")
        if cure := deadlock["cure"]:
            yield Line(PLAIN, f"  {cure}")
    for problem in overview["worries"]:
        yield Line(YELLOW, problem)
    for session in overview["endangered"]:
        if session.get("is_stopped"):
            text = f"{session['label']} is stopped or hangs, and keeps what it holds"
        else:
            text = f"{session['label']} is silent: its lease ends in {session['lease_left_s']:.0f} s"
        if session["holds"]:
            text += f"; it holds {', '.join(session['holds'])}"
        yield Line(YELLOW, text)
    for entry in overview["stuck"]:
        yield from _stuck_lines(entry)


def _stuck_lines(entry: OverviewObject) -> Iterator[Line]:
    """Describes an object whose waiters are stuck: its holder, and the chain of objects that the holder waits for."""
    verb = "waits" if entry["waiting"] == 1 else "wait"
    yield Line(PLAIN, "")
    yield Line(BOLD, f"{entry['waiting']} {verb} for {described(entry)}, {duration_of(entry['waiters'][0])}")
    yield from _holder_lines("held by", entry["holders"])
    for link in entry["chain"]:
        yield from _holder_lines(f"which waits for {described(link)}, held by", link["holders"])


def _holder_lines(prefix: str, holders: list[ShownParty]) -> Iterator[Line]:
    if not holders:
        yield Line(PLAIN, f"  {prefix} nobody")
        return
    yield Line(PLAIN, f"  {prefix} {and_more(who(holders[0]), len(holders))}")
    if line := holders[0].get("line"):
        yield Line(YELLOW, f"    at {line}")


def _member_row(member: OverviewMember) -> tuple[str, ...]:
    behind = "-" if member["behind"] is None else str(member["behind"])
    return str(member["replica"]), member["address"], member["role"], behind, member["zone"] or "-"


def _queue_row(entry: OverviewObject) -> tuple[str, ...]:
    counts = [str(entry["backlog"].get(name, "-")) for name in _BACKLOG_COLUMNS]
    return (*counts, duration_cell(entry.get("oldest", {})), entry["kind"], entry["name"], place_of(entry))


def _rate_counts(rates: ShownRates) -> tuple[int, int, int]:
    return rates["puts"], rates["finishes"], rates["failures"]


def _rates_row(entry: OverviewObject) -> tuple[str, ...]:
    rates = entry["rates"]
    return (*map(str, _rate_counts(rates)), period_of(rates), entry["kind"], entry["name"], place_of(entry))


def _object_row(entry: OverviewObject) -> tuple[str, ...]:
    """The row of an object, which describes its first holder and its first waiter."""
    held_by = held_for = held_at = longest_wait = "-"
    idle = entry.get("idle", 0)
    if entry["waiters"] and not idle:
        longest_wait = duration_cell(entry["waiters"][0])
    if entry["holders"]:
        holder = entry["holders"][0]
        held_by = and_more(holder["label"], len(entry["holders"]))
        held_for = duration_cell(holder)
        held_at = _without_folder(holder.get("line", "")) or "-"
    if entry["fault"]:
        held_by = "broken"
    elif "leaderless_s" in entry:
        held_by, held_for = (
            "no leader",
            duration_cell(ShownAge(for_s=entry["leaderless_s"], or_longer=entry.get("or_longer", False))),
        )
    elif entry["is_kept"]:
        held_by = f"kept by {held_by}"
    elif idle:
        held_by = f"{held_by} ({idle} idle)" if entry["holders"] else f"({idle} idle)"
    waiting = str(entry["waiting"] - idle or "-")
    return waiting, longest_wait, entry["kind"], entry["name"], held_by, held_for, held_at, place_of(entry)


def _without_folder(source_line: str) -> str:
    """Shortens "/srv/shop.py:12" to "shop.py:12". The path may come from a client on Windows."""
    _, _, file_and_line = source_line.replace("\\", "/").rpartition("/")
    return file_and_line


def _table(columns: Sequence[str], rows: Sequence[Sequence[str]], *, has_commands: bool = False) -> Iterator[Line]:
    """A blank line and the table, unless it has no rows."""
    if not rows:
        return
    header, *others = table_of(columns, rows, has_commands=has_commands)
    yield Line(PLAIN, "")
    yield Line(FAINT, header)
    for row in others:
        yield Line(PLAIN, row)


def _time_of_day(moment_s: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(moment_s))
