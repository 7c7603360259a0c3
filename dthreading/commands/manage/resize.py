# SPDX-License-Identifier: Apache-2.0
"""`dthreading resize`: changes the limit of a running semaphore, queue or rate limiter."""

from __future__ import annotations

import argparse
from typing import Any, Final

from dthreading._client.calls import runtime
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.session.calls import CALL, Target
from dthreading.commands.failures import CommandFailed, CommandRefused
from dthreading.commands.lookup import add_name, described, find_one, own_place
from dthreading.commands.printing import print_json, say
from dthreading.commands.queries import settings_of
from dthreading.errors import DThreadingError, NotAllowed, ObjectGone, ObjectMismatch
from dthreading.wire.classes.program import RATE_LIMITER
from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import too_old

__all__ = ["add_parser"]

ABOUT: Final = "change the limit of a semaphore, a queue or a rate limiter while programs use it"

LIMIT_MAX: Final = 2**63 - 1
"""The greatest integer that is safe on the wire."""

RESIZABLE: Final = kinds_of(Family.SEMAPHORE, Family.QUEUE) - {"SimpleQueue"}


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    resizing = commands.add_parser("resize", parents=[common], help=ABOUT, description=ABOUT)
    add_name(resizing)
    limit = "the permits of a semaphore, the maxsize of a queue (0: no limit), or the calls of a rate limiter"
    resizing.add_argument("limit", type=int, metavar="N", help=limit)
    resizing.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    limit = arguments.limit
    if not 0 <= limit <= LIMIT_MAX:
        raise CommandRefused(f"a limit is between 0 and {LIMIT_MAX}, not {limit}")
    settings = settings_of(arguments)
    _, entry = find_one(settings, arguments, own=own_place(settings))
    if entry.get("class", entry["kind"]) not in {*RESIZABLE, RATE_LIMITER}:
        raise CommandRefused(
            f"{described(entry)} has no limit: only semaphores, queues and rate limiters can be resized"
        )
    try:
        _resize(entry, limit)
    except ObjectGone:
        raise CommandRefused(f"{described(entry)} has gone by itself") from None
    except ObjectMismatch:  # an older group does not accept an attachment without a limit
        raise CommandRefused(too_old("resize", RESIZE_SINCE)) from None
    except NotAllowed as error:
        raise CommandRefused(str(error)) from None
    except DThreadingError as error:
        raise CommandFailed(str(error)) from None
    if arguments.json:
        print_json({"resized": entry, "limit": limit})
    else:
        say(f"resized {described(entry)} to {limit}")
    return 0


def _resize(entry: dict[str, Any], limit: int) -> None:
    """Attaches without a limit, which matches any, and with the shortest lifetime, which leaves the object's alone."""
    place = entry["namespace"], entry["name"]
    if "class" not in entry:
        target = Target(*place, entry["kind"], (), Lifetime.PRIVATE, create=False)
        runtime.client().call(target, "resize", (limit,), CALL, None)
        return
    from dthreading.wire.classes.data import Data  # noqa: PLC0415 - slow to import

    target = Target(*place, "Object", (RATE_LIMITER,), Lifetime.PRIVATE, create=False)
    if (
        type(runtime.client().call(target, "call", ("resize", Data({}).dumps([limit, None])), CALL, None).value)
        is not bytes
    ):
        raise CommandFailed(f"{described(entry)} has refused the limit {limit}")
