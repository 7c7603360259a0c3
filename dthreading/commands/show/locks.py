# SPDX-License-Identifier: Apache-2.0
"""`dthreading locks`: the objects, who holds them and who waits."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Sequence
from typing import Any, Final

from dthreading.commands.lookup import list_objects, similar_name
from dthreading.commands.printing import escaped, print_error, print_json, print_table, say, who
from dthreading.commands.queries import settings_of
from dthreading.wire.admin.listing import by_urgency, state_of
from dthreading.wire.limits import OBJECTS_LISTED_MAX

__all__ = ["add_parser"]

OBJECT_COLUMNS: Final = ("kind", "name", "namespace", "state", "held by, then waiting", "waiting")
_PROJECT_COLUMNS: Final = tuple("project" if column == "namespace" else column for column in OBJECT_COLUMNS)
"""Of the embedded group, where the namespace is a project or one of its files."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    listing = commands.add_parser("locks", parents=[common], help="list the objects, with their holders and waiters")
    listing.add_argument("name", nargs="?", default="", metavar="NAME", help="only objects whose name contains this")
    listing.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = settings_of(arguments)
    answer, objects = list_objects(settings, arguments.name)
    if arguments.json:
        print_json({"asked": answer["asked"], "replica": answer.get("replica"), "objects": objects})
    elif arguments.name and not objects:
        hint = similar_name(settings, answer["asked"], arguments.name)
        say(escaped(f"no objects whose name contains {arguments.name!r}{hint}"))
    else:
        _print_objects(objects, _PROJECT_COLUMNS if settings.embedded else OBJECT_COLUMNS)
    if len(objects) == OBJECTS_LISTED_MAX:
        _say_what_is_missing(arguments.name, answer.get("objects", 0))
    return 0


def _say_what_is_missing(part: str, there: int) -> None:
    if part:
        print_error(f"{OBJECTS_LISTED_MAX} objects are listed, and no more fit an answer: give more of the name")
    elif there > OBJECTS_LISTED_MAX:
        print_error(
            f"{OBJECTS_LISTED_MAX} objects of {there} are listed, those first that are held or waited for: `dthreading"
            " locks NAME` lists those whose name contains NAME"
        )


def _print_objects(objects: Iterable[dict[str, Any]], columns: Sequence[str]) -> None:
    _, _, place_column, *_ = columns
    rows: list[tuple[str, ...]] = []
    for entry in by_urgency(objects):
        holders = [who(holder) for holder in entry["holders"]]
        rows.append(
            (
                entry["kind"],
                entry["name"],
                entry[place_column],
                "broken: " + entry["fault"] if entry["fault"] else state_of(entry) or "-",
                holders[0] if holders else "-",
                str(entry["waiting"] or "-"),
            )
        )
        rows += [("", "", "", "", holder, "") for holder in holders[1:]]
        waiters = entry["waiters"]
        rows += [("", "", "", "", f"{place}. {who(waiter)}", "") for place, waiter in enumerate(waiters, 1)]
        if len(waiters) < entry["waiting"]:
            rows.append(("", "", "", "", f"... and {entry['waiting'] - len(waiters)} more", ""))
    if rows:
        print_table(columns, rows)
    else:
        say("no objects: all are in their initial state, and nobody uses one")
