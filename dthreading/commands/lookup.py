# SPDX-License-Identifier: Apache-2.0
"""Looks up objects by name for the commands.

An *entry* is a replica's description of one object. An object's *place* is its namespace, or in the embedded group its
project.
"""

import argparse
import contextlib
from collections.abc import Iterable
from pathlib import Path

from dthreading._client.discovery.advised_commands import advised, given_credentials
from dthreading._client.settings.config import Settings
from dthreading._client.settings.projects import shown
from dthreading._system.modules.project_root import project_of
from dthreading._system.suggestions import did_you_mean
from dthreading.commands.failures import CommandRefused
from dthreading.commands.phrases import place_of
from dthreading.commands.queries import NoAnswer, ask_one, best_answer, rights_in
from dthreading.wire.admin.answers import ObjectName, ShownObject
from dthreading.wire.admin.listing import EXACT, selecting
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.limits import NAME_BYTES_MAX, OBJECTS_LISTED_MAX

__all__ = [
    "add_name_arguments",
    "add_projects",
    "command_for",
    "find_failed_queue",
    "find_one",
    "freeing_advice",
    "in_place",
    "list_objects",
    "own_place",
    "preferring",
    "similar_name_hint",
]


def add_name_arguments(command: argparse.ArgumentParser, *, optional: bool = False) -> None:
    """Adds the arguments that select one object."""
    nargs = "?" if optional else None
    command.add_argument("name", nargs=nargs, metavar="NAME", help="the object's name")
    command.add_argument(
        "--namespace",
        "--project",
        metavar="TEXT",
        help="the object's namespace or project, if several have an object of that name",
    )


def find_one(
    settings: Settings, arguments: argparse.Namespace, *, own: str | None = None, or_failed: bool = False
) -> tuple[ReplicaStatus, ShownObject]:
    """Returns the status of the replica that was asked, and its entry for the object that `arguments` name.

    Where several objects have that name, the one in the namespace or project `own` is preferred. A queue that is empty
    and unused is not listed; with `or_failed`, the queue of its failed items stands in for it.

    Raises:
        CommandRefused: there is no such object, or more than one.

    """
    name = arguments.name
    place = arguments.namespace
    if len(name) > NAME_BYTES_MAX:
        raise CommandRefused(
            f"there is no object with a name of {len(name)} characters: the limit is {NAME_BYTES_MAX} bytes"
        )
    status, listed = list_objects(settings, *selecting(EXACT, name))
    if place is not None and (why := rights_in(status).forbids_namespace(place)):
        raise CommandRefused(why)
    named = _entries_named(listed, name, or_failed=or_failed)
    if not named:
        raise CommandRefused(_why_not_found(settings, status, name, listed))
    matches = preferring(in_place(named, place), own)
    if not matches:
        raise CommandRefused(f"there is no object of the name {name!r} in {place!r}, but in: {_list_places(named)}")
    if len(matches) > 1:
        raise CommandRefused(
            f"there are {len(matches)} objects of the name {name!r}: say with --namespace which one is meant:"
            f" {_list_places(matches)}"
        )
    return status, matches[0]


def _why_not_found(settings: Settings, status: ReplicaStatus, name: str, listed: list[ShownObject]) -> str:
    """The message for a name that none of the `listed` objects has. May ask the server for similar names."""
    if len(listed) == OBJECTS_LISTED_MAX:  # the list may have been cut short
        return f"too many names contain {name!r} to find it: dthreading.delete(name, namespace=...) needs no search"
    hint = similar_name_hint(settings, status["asked"], name) or "; `dthreading locks` lists all objects"
    if granted := " or ".join(status.get("granted", ())):
        hint = f", and this credential is for the namespace {granted}{hint}"
    return f"there is no object of the name {name!r} (an empty queue that nobody uses is forgotten){hint}"


def command_for(subcommand: str, entry: ObjectName) -> str:
    """The line that runs the subcommand on that object, with this command's group and credentials."""
    return advised(subcommand, entry["name"], namespace=entry["namespace"], options=given_credentials())


def freeing_advice(claim: ObjectName) -> str:
    """How to free a `Claim` before its time. It belongs to a token and not to a session, so only a deletion does."""
    return f"`{command_for('delete --force', claim)}` frees it now, and programs that have it open get ObjectGone"


def in_place(entries: list[ShownObject], place: str | None) -> list[ShownObject]:
    """The entries in that namespace or project; all entries if `place` is None."""
    if place is None:
        return entries
    return [entry for entry in entries if place in {entry["namespace"], place_of(entry)}]


def preferring(entries: list[ShownObject], place: str | None) -> list[ShownObject]:
    """The entries in that place if there are any, and otherwise all entries."""
    return [entry for entry in entries if place_of(entry) == place] or entries


def _entries_named(listed: list[ShownObject], name: str, *, or_failed: bool) -> list[ShownObject]:
    """The entries with exactly that name. With `or_failed`, a queue of failed items replaces a missing one."""
    named = [entry for entry in listed if entry["name"] == name]
    if or_failed:
        covered = {entry["namespace"] for entry in named}
        named += [entry for entry in listed if _is_failed_queue_of(entry, name) and entry["namespace"] not in covered]
    return named


def _list_places(objects: list[ShownObject]) -> str:
    return "; ".join(place_of(entry) or "''" for entry in objects)


def _is_failed_queue_of(entry: ShownObject, name: str) -> bool:
    """Whether the entry is the queue that has the failed items of the queue `name`."""
    return (entry["name"], entry["kind"]) == (name + FAILED_SUFFIX, "Queue")


def find_failed_queue(settings: Settings, server: str, entry: ShownObject) -> ShownObject | None:
    """The queue of the object's failed items, if it has one."""
    if "failed" not in entry:
        return None
    listed: list[ShownObject] = ask_one(settings, server, "locks", *selecting(EXACT, entry["name"] + FAILED_SUFFIX))
    add_projects(settings, listed)
    for other in listed:
        if _is_failed_queue_of(other, entry["name"]) and other["namespace"] == entry["namespace"]:
            return other
    return None


def own_place(settings: Settings) -> str:
    """The namespace, or the project, in which the command is typed."""
    if settings.by_project:
        return project_of(str(Path.cwd() / "here.py"))  # `project_of` takes a file, which need not exist
    if settings.embedded:
        return shown(settings.namespace)  # as in `add_projects`
    return settings.namespace


def similar_name_hint(settings: Settings, server: str, name: str) -> str:
    """A "did you mean" suffix with the closest name among the group's objects; "" if none is close.

    The list of all objects may be cut short. So each half of the name is searched for too: a typo leaves one intact.
    """
    half = len(name) // 2
    names: list[str] = []
    for part in {"", name[:half], name[half:]}:
        with contextlib.suppress(NoAnswer):
            names += [entry["name"] for entry in ask_one(settings, server, "locks", part)]
    return did_you_mean(name, names)


def list_objects(settings: Settings, *search: object) -> tuple[ReplicaStatus, list[ShownObject]]:
    """The status of the most up-to-date replica, and the objects that the query "locks" lists for `search`."""
    status, objects = best_answer(settings, "locks", *search)
    add_projects(settings, objects)
    return status, objects


def add_projects(settings: Settings, objects: Iterable[ObjectName]) -> None:
    """In the embedded group a namespace is a project or one of its files: adds its short form to each object."""
    if settings.embedded:
        for entry in objects:
            entry["project"] = shown(entry["namespace"])
