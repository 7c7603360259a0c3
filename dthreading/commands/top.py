# SPDX-License-Identifier: Apache-2.0
"""`dthreading top`: what the page shows, live in a terminal. Where the output is no terminal, once."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import select
import shutil
import signal
import sys
import time
from typing import TYPE_CHECKING, Any, Final

from dthreading.commands.failures import Failed
from dthreading.commands.lookup import add_projects, described, place_of
from dthreading.commands.printing import cut, harmless, lasting, print_json, say, table_of, who
from dthreading.commands.questions import ask_one, failure, settings_of, showing
from dthreading.wire.deadlocks import in_words

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.config import Settings

__all__ = ["add_parser"]

ABOUT: Final = "who holds, who waits and how the group fares, live; q ends it"

AGAIN_S: Final = 1.0

EVENTS_SHOWN: Final = 5
"""The most events on a live screen, whose other lines are for the objects."""

PLAIN, BOLD, FAINT, RED, YELLOW = "0", "1", "2", "1;31", "33"

Line = tuple[str, str]
"""A style, and text that is harmless."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Add the command to those of `dthreading`."""
    watching = commands.add_parser("top", parents=[common], help=ABOUT, description=ABOUT)
    watching.add_argument("name", nargs="?", default="", metavar="NAME", help="only objects whose name contains this")
    watching.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    overviews = _overviews(settings_of(arguments), arguments.name)
    overview = next(overviews)
    if isinstance(overview, str):
        raise Failed(overview)
    if arguments.json:
        print_json(overview)
    elif sys.stdout is None or not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        say("\n".join(text for _, text in _lines_of(overview)))
    else:
        with contextlib.suppress(KeyboardInterrupt), _screen() as is_ended:
            _draw(_lines_of(overview, EVENTS_SHOWN))
            while not is_ended():
                latest = next(overviews)
                overview = overview if isinstance(latest, str) else latest
                trouble = [(RED, harmless(f"This is what was last known. {latest}"))] if isinstance(latest, str) else []
                _draw([*trouble, *_lines_of(overview, EVENTS_SHOWN)])
    return 0


def _overviews(settings: Settings, part: str) -> Iterator[dict[str, Any] | str]:
    """Successive overviews, from one replica for as long as it answers; or why there is none."""
    while True:
        try:
            server = showing(settings)[0]["asked"]
        except Failed as error:
            yield str(error)
            continue
        while not isinstance(answer := ask_one(settings, server, "overview", part), str):
            overview = json.loads(answer)
            add_projects(settings, overview["objects"])
            yield overview
        yield failure(server, answer)


@contextlib.contextmanager
def _screen() -> Iterator[Callable[[], bool]]:
    """A screen of our own, and a function that waits a moment and says whether q was pressed."""
    with contextlib.ExitStack() as stack:
        has_keys = sys.platform != "win32" and sys.stdin is not None and sys.stdin.isatty()
        if has_keys:
            import termios  # noqa: PLC0415 - not on Windows
            import tty  # noqa: PLC0415

            stack.callback(termios.tcsetattr, sys.stdin, termios.TCSAFLUSH, termios.tcgetattr(sys.stdin))
            tty.setcbreak(sys.stdin)

        def is_ended() -> bool:
            if not has_keys:
                time.sleep(AGAIN_S)
                return False
            return bool(select.select([sys.stdin], [], [], AGAIN_S)[0]) and os.read(0, 1) in {b"q", b"Q", b""}

        signal.signal(signal.SIGTERM, signal.default_int_handler)
        stack.callback(_write, "\x1b[?25h\x1b[?1049l")
        _write("\x1b[?1049h\x1b[?25l")
        yield is_ended


def _draw(lines: list[Line]) -> None:
    width, height = shutil.get_terminal_size()
    if len(lines) > height:
        lines = [*lines[: height - 1], (FAINT, f"... and {len(lines) - height + 1} more lines")]
    styles = {} if not os.environ.get("NO_COLOR") else {RED: BOLD, YELLOW: PLAIN}
    drawn = (f"\x1b[2K\x1b[{styles.get(style, style)}m{cut(text, width - 1)}\x1b[0m" for style, text in lines)
    _write("\x1b[H" + "\n".join(drawn) + "\x1b[J")


def _write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def _lines_of(overview: dict[str, Any], events_max: int | None = None) -> list[Line]:
    """All of it, the most urgent first: a small terminal cuts off the end."""
    totals = "".join(f"  {what} {count}" for what, count in overview["totals"].items())
    lines = [(BOLD, f"{_clock(overview['at'])}  group {overview['group']}{totals}")]
    for deadlock in overview["deadlocks"]:
        head, *waits = in_words(deadlock)
        lines += [(RED, f"Deadlock: {head}"), *((PLAIN, f"  {wait}") for wait in waits)]
    lines += [(YELLOW, worry) for worry in overview["worries"]]
    for silent in overview["endangered"]:
        has = f"; it holds {', '.join(silent['holds'])}" if silent["holds"] else ""
        lines.append((YELLOW, f"{silent['label']} is silent: its lease ends in {silent['lease_left_s']:.0f} s{has}"))
    for known in overview["objects"]:
        lines += _stuck(known) if known["is_stuck"] else ()
    lines = [(style, harmless(text)) for style, text in lines]
    members = [
        (str(one["replica"]), one["address"], one["role"], str(one["behind"]).replace("None", "-"), one["zone"] or "-")
        for one in overview["members"]
    ]
    lines += _table(("replica", "address", "role", "behind", "zone"), members)
    events = [(_clock(event["at"]), event["text"]) for event in overview["events"][:events_max]]
    lines += _table(("time", "within the last hour"), events)
    columns = ("waiting", "longest", "kind", "name", "held by", "for", "at", "namespace")
    return lines + _table(columns, [_row(known) for known in overview["objects"]])


def _stuck(known: dict[str, Any]) -> Iterator[Line]:
    count = known["waiting"]
    yield PLAIN, ""
    yield BOLD, f"{count} {'waits' if count == 1 else 'wait'} for {described(known)}, {lasting(known['waiters'][0])}"
    for each in (known, *known["chain"]):
        waits = "" if each is known else f"which waits for {described(each)}, "
        holder = next(iter(each["holders"]), None)
        more = f" and {len(each['holders']) - 1} more" if each["holders"][1:] else ""
        yield PLAIN, f"  {waits}held by {who(holder) if holder else 'nobody'}{more}"
        if holder and holder.get("line"):
            yield YELLOW, f"    at {holder['line']}"


def _row(known: dict[str, Any]) -> tuple[str, ...]:
    holder, first = ((known[parties] or [{}])[0] for parties in ("holders", "waiters"))
    more = f" and {len(known['holders']) - 1} more" if known["holders"][1:] else ""
    return (
        str(known["waiting"] or "-"),
        lasting(first).removeprefix("for ") or "-",
        known["kind"],
        known["name"],
        "broken" if known["fault"] else ("kept by " if known["is_kept"] else "") + holder.get("label", "-") + more,
        lasting(holder).removeprefix("for ") or "-",
        holder.get("line", "").replace("\\", "/").rpartition("/")[2] or "-",
        place_of(known),
    )


def _table(columns: tuple[str, ...], rows: list[Any]) -> list[Line]:
    header, *others = table_of(columns, rows)
    return [(PLAIN, ""), (FAINT, header), *((PLAIN, row) for row in others)] if rows else []


def _clock(moment_s: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(moment_s))
