# SPDX-License-Identifier: Apache-2.0
"""`dthreading locks`: lists the objects, with their holders and waiters."""

import argparse
from collections.abc import Iterator

from dthreading.commands.common import Subcommands
from dthreading.commands.output import (
    escaped,
    object_for_json,
    place_of,
    print_error,
    print_json,
    print_table,
    say,
    who,
)
from dthreading.commands.queries import configure_client, list_objects, similar_name_hint
from dthreading.wire.admin.answers import ShownObject
from dthreading.wire.admin.listing import by_urgency, state_of, without_locks_of_elections
from dthreading.wire.limits import OBJECTS_LISTED_MAX


def add_parser(commands: Subcommands, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("locks", parents=[common], help="list the objects, with their holders and waiters")
    parser.add_argument("name", nargs="?", default="", metavar="NAME", help="only objects whose name contains this")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = configure_client(arguments)
    status, objects = list_objects(settings, arguments.name)
    if arguments.json:
        entries = list(map(object_for_json, objects))
        print_json({"asked": status["asked"], "replica": status.get("replica"), "objects": entries})
    elif arguments.name and not objects:
        hint = similar_name_hint(settings, status["asked"], arguments.name)
        say(escaped(f"no objects whose name contains {arguments.name!r}{hint}"))
    else:
        _print_objects(objects, is_embedded=settings.embedded)
    if len(objects) == OBJECTS_LISTED_MAX:
        _warn_of_truncation(arguments.name, status.get("objects", 0))
    return 0


def _warn_of_truncation(part: str, total: int) -> None:
    """Warns that the list is incomplete. `part` is the text that was searched for, and `total` counts all objects."""
    if part or not total:  # a credential for some namespaces is not told the total
        print_error(f"{OBJECTS_LISTED_MAX} objects are listed, which is the limit: pass a longer part of the name")
    elif total > OBJECTS_LISTED_MAX:
        print_error(
            f"{OBJECTS_LISTED_MAX} objects of {total} are listed, beginning with those that are held or waited for:"
            " `dthreading locks NAME` lists those whose name contains NAME"
        )


def _print_objects(objects: list[ShownObject], *, is_embedded: bool) -> None:
    if not objects:
        say("no objects: all are in their initial state, and nobody uses one")
        return
    # In the embedded group, a namespace is a project or one of its files.
    place = "project" if is_embedded else "namespace"
    rows = [row for entry in by_urgency(without_locks_of_elections(objects)) for row in _rows(entry)]
    print_table(("kind", "name", place, "state", "held by, then waiting", "waiting"), rows)


def _rows(entry: ShownObject) -> Iterator[tuple[str, ...]]:
    """A row for the object and its first holder, and one for each further holder and waiter."""
    state = state_of(entry) or "-"
    if entry["fault"]:
        state = f"broken: {entry['fault']}"
    first, *others = _parties(entry)
    yield entry["kind"], entry["name"], place_of(entry), state, first, str(entry["waiting"] or "-")
    for party in others:
        yield "", "", "", "", party, ""


def _parties(entry: ShownObject) -> Iterator[str]:
    """Yields a cell for each holder, or "-" if there is none, and then a numbered cell for each waiter."""
    if not entry["holders"]:
        yield "-"
    yield from map(who, entry["holders"])
    for number, waiter in enumerate(entry["waiters"], 1):
        yield f"{number}. {who(waiter)}"
    more = entry["waiting"] - len(entry["waiters"])
    if more > 0:
        yield f"... and {more} more"
