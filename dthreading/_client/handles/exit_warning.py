# SPDX-License-Identifier: Apache-2.0
"""Warns at exit if the items of unnamed queues and containers are about to be lost.

A program's unnamed objects end with its last process. The embedded group knows all processes, so any of them may ask
it, even a parent that has no session. Servers know only sessions, so a process asks them in its session. A child does
not ask servers, since they cannot tell that its parent may still read the items.

Importing this module registers the exit hook.
"""

import sys
from typing import Final

from dthreading._client.discovery import embedded
from dthreading._client.discovery.admin_client import ask_server
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import OWN_GROUP
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._system.os_calls import getpid
from dthreading._system.processes import find, program_of
from dthreading.errors import (
    AmbiguousName,
    DThreadingError,
)
from dthreading.wire.messages import COLLECTIONS, exit_warning_text

EXIT_ANSWER_S: Final = 1.0
"""How long an exiting process waits for each step of the group's answer."""

_KINDS_WITH_ITEMS: Final = kinds_of(Family.QUEUE) | COLLECTIONS

_has_data = False
"""Whether an unnamed queue or container was made that others may share."""


def note_unnamed(kind: str) -> None:
    """Enables the check at exit if an unnamed object of that kind has items. Other processes are spared the check."""
    global _has_data  # noqa: PLW0603 - a fact of the process
    if kind in _KINDS_WITH_ITEMS:
        _has_data = True


def _warn_of_lost_items() -> None:
    """Asks the group which items end with this process, and warns of them."""
    # An uncaught AmbiguousName has already given its advice on names, which must stay the last line of the output.
    if not _has_data or isinstance(getattr(sys, "last_exc", None), AmbiguousName):
        return
    if config.current().embedded:
        _ask_embedded_group()
    elif (client := runtime.clients.get(OWN_GROUP)) and not runtime.is_in_process() and not _is_child():
        client.waits.ask_for_exit_warning(EXIT_ANSWER_S)


def _ask_embedded_group() -> None:
    try:
        ending = ask_server(config.current(), embedded.server_name(), "ends", (getpid(),), EXIT_ANSWER_S)
    except OSError, DThreadingError:  # no group is running
        return
    if ending:
        logger.warning("%s", exit_warning_text(ending))


def _is_child() -> bool:
    """Whether a running parent has forked this process, or has started it with `multiprocessing`."""
    return bool(set(program_of(getpid())) - {str(find(getpid()))})


runtime.exit_hooks.append(_warn_of_lost_items)
