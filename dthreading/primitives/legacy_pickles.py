# SPDX-License-Identifier: Apache-2.0
"""Pickles of version 0.1.0 that name an object of the embedded group: under the path of the script that had it.

Today a name belongs to a project. The group knows what has moved there and what has stayed, so it is asked.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Final

from dthreading import config
from dthreading.connection import embedded
from dthreading.connection.admin_client import ask_server
from dthreading.errors import GroupUnreachable
from dthreading.projects import program
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from dthreading.session.calls import Target

__all__ = ["SERVERS", "home", "stayed"]

SERVERS: Final = ()
"""What such a pickle has for the embedded group's servers. Today's have "", which that version reads as the same."""

stayed: Final[weakref.WeakSet[Target]] = weakref.WeakSet()
"""What is still under a script's path: a pickle of it is again one whose object may have to be looked for."""


def home(namespace: str, name: str, kind: str, lifetime: int) -> str:
    """The namespace where today's programs find what such a pickle means."""
    settings = config.bind()
    if settings.servers or lifetime != Lifetime.NAMED or namespace == settings.namespace:
        return namespace
    server = embedded.server_name()
    try:
        return str(ask_server(settings, server, "home", (namespace, name, kind, program())))
    except GroupUnreachable:
        ask_server(settings, server, "status", ())  # answers: a replica of that version runs, and hangs up on the other
        return namespace
