# SPDX-License-Identifier: Apache-2.0
"""The objects that a command means: all whose names contain a text, or the one of a name."""

from __future__ import annotations

import argparse
import os
import socket
from typing import Any

from dthreading.commands.failures import Failed, Refused
from dthreading.commands.printing import harmless, nearest
from dthreading.commands.questions import Refusal, ask_one, best_answer, failure
from dthreading.config import Settings
from dthreading.projects import shown
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.module_names import readable

__all__ = ["add_name", "add_projects", "described", "find_one", "have_done", "look", "meant", "place_of", "signature"]


def add_name(command: argparse.ArgumentParser, *, optional: bool = False) -> None:
    """Add the arguments that say which object is meant."""
    command.add_argument("name", nargs="?" if optional else None, metavar="NAME", help="its name, in full")
    where = "its namespace or project, as `dthreading locks` shows it: needed where several have an object of that name"
    command.add_argument("--namespace", "--project", metavar="TEXT", help=where)


def find_one(
    settings: Settings, arguments: argparse.Namespace, *, own: str | None = None
) -> tuple[dict[str, Any], dict[str, Any]]:
    """The status of the replica that was asked, and its entry for the object. `own`: the namespace or project to
    prefer where several have that name.
    """
    answer, listed = look(settings, arguments.name)
    name, namespace = arguments.name, arguments.namespace
    named = [known for known in listed if known["name"] == name]
    objects = [known for known in named if namespace is None or namespace in {known["namespace"], known.get("project")}]
    objects = [known for known in objects if place_of(known) == own] or objects
    if len(objects) == 1:
        return answer, objects[0]
    places = "; ".join(place_of(known) or "''" for known in objects or named)
    if objects:
        why = (
            f"there are {len(objects)} objects of the name {name!r}: say with --namespace which one is meant: {places}"
        )
    elif named:
        why = f"there is no object of the name {name!r} in {namespace!r}, but in: {places}"
    elif len(listed) == OBJECTS_LISTED_MAX:
        why = f"too many names contain {name!r} to find it: dthreading.delete(name, namespace=...) needs not look"
    else:
        hint = meant(settings, answer["asked"], name) or "; `dthreading locks` shows those that there are"
        why = f"there is no object of the name {name!r}{hint}"
    raise Refused(why)


def meant(settings: Settings, server: str, name: str) -> str:
    """`nearest` among the group's objects. Not all may fit one answer, but a single typo leaves half of
    a name intact.
    """
    half = len(name) // 2
    answers = [ask_one(settings, server, "locks", part) for part in {"", name[:half], name[half:]}]
    return nearest(name, (known["name"] for listed in answers if not isinstance(listed, str) for known in listed))


def look(settings: Settings, part: str) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """The status of the most up-to-date replica, and the objects whose name contains `part`."""
    answer, objects = best_answer(settings, "locks", part)
    add_projects(settings, objects)
    return answer, objects


def add_projects(settings: Settings, objects: list[dict[str, Any]]) -> None:
    """In the embedded group a namespace is a project or one of its files: adds its short form to each object."""
    if settings.embedded:
        for known in objects:
            known["project"] = shown(known["namespace"])


def have_done(settings: Settings, server: str, done: str, order: str, *about: object) -> bool:
    """Sends an order to one replica. False: there was nothing to do. `done` names the result, for an error."""
    answer = ask_one(settings, server, order, *about)
    if isinstance(answer, Refusal):
        raise Failed(failure(server, answer))
    if isinstance(answer, str):
        raise Failed(f"{server} did not say whether it is {done}: {answer}")
    return bool(answer)


def signature() -> str:
    """Who uses force, for the replicas' logs."""
    import getpass  # noqa: PLC0415 - brings much

    try:
        user = getpass.getuser()
    except (KeyError, OSError):  # a user without a name, as in containers
        user = f"user {os.getuid()}"
    return readable(f"{user} on {socket.gethostname()}")[:200]


def described(known: dict[str, Any]) -> str:
    """The object, for people."""
    place = place_of(known)
    return harmless(f"{known['kind']} {known['name']!r}" + (f" of {place}" if place else ""))


def place_of(known: dict[str, Any]) -> str:
    """As `dthreading locks` shows it."""
    return str(known.get("project", known["namespace"]))
