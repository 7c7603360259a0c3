# SPDX-License-Identifier: Apache-2.0
"""Closes the client of a group that the program has stopped using, with its session, thread and descriptors.

A later `Group` with the same key gets a new client. So one is closed only if nothing depends on its session.
"""

import contextlib
from typing import Final

from dthreading._client.calls import runtime
from dthreading._client.connection.session_events import holds_anything
from dthreading._groups import scopes
from dthreading._system.os_calls import Thread

__all__ = ["close_when_idle"]

IDLE_S: Final = 2.0
"""The time between two checks. A client is closed at the second that finds it unused, if it has had no call since.

So a program that makes an equal `Group` for each request keeps one session while it is busy.
"""


def close_when_idle(client: runtime.Client) -> None:
    """Has the service thread of a new client check regularly whether that client is still used."""
    key = client.settings.key
    due = 0.0
    uses_when_unused: int | None = None

    def check(now: float) -> float | None:
        nonlocal due, uses_when_unused
        if now < due:
            return due
        due = now + IDLE_S
        former, uses_when_unused = uses_when_unused, scopes.uses[key] if _is_unused(client) else None
        if former is not None and former == uses_when_unused:
            with contextlib.suppress(RuntimeError):  # no thread can be started; `close` waits for the calling one
                Thread(target=_close, args=(client,), name="dthreading-close", daemon=True, is_brief=True).start()
        if not scopes.is_in_use(key):
            client.service.detach_soon()
        return due

    client.add_periodic_task(check)


def _close(client: runtime.Client) -> None:
    runtime.close_if(client, lambda: _is_unused(client))


def _is_unused(client: runtime.Client) -> bool:
    """Whether the program has nothing that leads to the client, and its session holds and keeps nothing."""
    if scopes.is_in_use(client.settings.key) or client.service.is_behind():
        return False
    session = client.service.session
    if session is None:
        return True
    if session.notes.runs_joined or session.kept_back or holds_anything(session):
        return False
    return session.over or not (session.handles or session.pending or session.in_flight())
