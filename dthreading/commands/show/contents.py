# SPDX-License-Identifier: Apache-2.0
"""`dthreading show`: a queue's waiting, failed and delayed items, or a container's entries."""

from __future__ import annotations

import argparse
import ast
from contextlib import suppress
from typing import Any, Final

from dthreading._client.containers.keys import encode_key
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandRefused
from dthreading.commands.lookup import add_name, described, failed_of, find_one, own_place
from dthreading.commands.printing import counted, cut, escaped, moment_of, print_json, say
from dthreading.commands.queries import ask_one, settings_of
from dthreading.commands.show.previews import key_text, preview
from dthreading.wire.admin.listing import CONTENTS_MAX, backlog_of
from dthreading.wire.kinds.deliveries import FAILURES_SINCE
from dthreading.wire.versions import too_old

__all__ = ["add_parser", "ask_contents"]

ABOUT: Final = "show a queue's waiting, failed and delayed items, or a container's entries"

WIDTH_MAX: Final = 200
"""Where a value in a list is cut. KEY and --json show all of it."""

_SEQUENCES: Final = frozenset({"List", "Array"})


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    showing = commands.add_parser("show", parents=[common], help=ABOUT, description=ABOUT)
    add_name(showing)
    showing.add_argument("key", nargs="?", metavar="KEY", help="only this key or index, as text or a Python literal")
    showing.add_argument("--limit", type=int, default=20, metavar="N", help="the first N (default: 20)")
    showing.set_defaults(run=_run)


def ask_contents(settings: Settings, status: dict[str, Any], entry: dict[str, Any], *about: object) -> dict[str, Any]:
    """The answer of the replica with that status to the query "contents"."""
    if status.get("machine_version", 0) < FAILURES_SINCE:
        raise CommandRefused(too_old("looking into an object", FAILURES_SINCE))
    answer: dict[str, Any] = ask_one(settings, status["asked"], "contents", entry["namespace"], entry["name"], *about)
    if "refused" in answer:
        raise CommandRefused(answer["refused"])
    return answer


def _run(arguments: argparse.Namespace) -> int:
    if not 0 < arguments.limit <= CONTENTS_MAX:
        raise CommandRefused(f"--limit is between 1 and {CONTENTS_MAX} (CONTENTS_MAX), not {arguments.limit}")
    settings = settings_of(arguments)
    status, entry = find_one(settings, arguments, own=own_place(settings), or_failed=True)
    if entry["kind"] not in kinds_of(Family.QUEUE, Family.CONTAINER) or "class" in entry:
        raise CommandRefused(
            f"{described(entry)} is neither a queue nor a container: `dthreading why` shows who holds it"
        )
    is_queue = bool(backlog_of(entry))
    if is_queue and arguments.key is not None:
        raise CommandRefused(f"{described(entry)} has no keys")
    about = (arguments.limit,) if arguments.key is None else (CONTENTS_MAX, _places(arguments.key))

    def rows_of(known: dict[str, Any] | None, part: str = "rows") -> list[dict[str, Any]]:
        rows = ask_contents(settings, status, known, *about)[part] if known else ()
        return [_row(entry["kind"], arguments.key or str(index), *row) for index, row in enumerate(rows)]

    if not is_queue:
        shown = {"entries": rows_of(entry)}
    elif entry["name"] == arguments.name:
        shown = {"items": rows_of(entry), "failed": rows_of(failed_of(settings, status["asked"], entry))}
        shown["delayed"] = rows_of(entry, "delayed") if "delayed" in entry else []
    else:
        shown = {"items": [], "failed": rows_of(entry), "delayed": []}
        entry |= {"name": arguments.name, "size": 0, "unfinished": 0, "failed": entry["size"]}
    if arguments.key is not None and not shown["entries"]:
        raise CommandRefused(f"{described(entry)} has no entry {arguments.key!r}")
    if arguments.json:
        print_json({"object": entry, **shown})
    elif arguments.key is not None:
        say(escaped(shown["entries"][0]["text"]))
    else:
        _print(entry, shown)
    return 0


def _places(text: str) -> tuple[bytes | int, ...]:
    """What KEY may mean: that text, or else the key or index that it spells."""
    with suppress(ValueError, TypeError, SyntaxError, RecursionError, MemoryError):
        key = ast.literal_eval(text)
        return encode_key(text), encode_key(key), *([key] if type(key) is int and abs(key) < 2**63 else [])
    return (encode_key(text),)


def _row(kind: str, index: str, key: bytes, body: bytes, size: int, note: Any) -> dict[str, Any]:
    if kind == "Set":
        return {"text": key_text(key)}
    row = preview(body, size)
    if isinstance(note, int):
        row["due"] = note / 1e6
    elif note:
        reason, when_us, where = note
        row |= {"reason": reason, "when": when_us / 1e6 or None, "where": where}
    return {"key": index if kind in _SEQUENCES else key_text(key), **row} if key else row


def _print(entry: dict[str, Any], shown: dict[str, list[dict[str, Any]]]) -> None:
    counts = ", ".join(f"{count} {what}" for what, count in backlog_of(entry).items())
    say(f"{described(entry)} has {counts or counted(entry['entries'], 'entry', 'entries')}")
    for part, rows in shown.items():
        if part in {"failed", "delayed"} and rows:
            say(f"{part.capitalize()}:")
        for row in rows:
            line = escaped(f"{row['key']}: {row['text']}" if "key" in row else row["text"])
            due = f" (due at {moment_of(row['due'])})" if "due" in row else ""
            say(f"  {line}{due}" if len(line) <= WIDTH_MAX else f"  {cut(line, WIDTH_MAX)}...{due}")
            if "reason" in row:
                when = f", at {moment_of(row['when'])}" if row["when"] else ""
                say(escaped(f"    {row['reason']} (in {row['where'] or '?'}{when})"))
        if (more := entry.get("size" if part == "items" else part, 0) - len(rows)) > 0:
            say(f"  ... and {more} more")
