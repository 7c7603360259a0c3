# SPDX-License-Identifier: Apache-2.0
"""The one class that the group replicates. Its text travels with each client, so it has only what dthreading must see.

The user's class and the token are those in the replica's environment: no client names what is imported.
"""

import hmac
import os
from typing import Any, Final

from dthreading.objects import caller, left, reads, replicated, then, when

CLASS_VARIABLE: Final = "CONCOORD_CLASS"
TOKEN_VARIABLE: Final = "CONCOORD_TOKEN_DIGEST"  # noqa: S105 - the name of a variable


@replicated(on_error="undo")
class Hosted:
    """A `Rendezvous` behind a token."""

    def __init__(self) -> None:
        # Imported here, they are the replica's own modules, and so the same that the user's class imports.
        from concoord.classes import load  # noqa: PLC0415
        from concoord.rendezvous import Rendezvous  # noqa: PLC0415

        self._state = Rendezvous(load(os.environ[CLASS_VARIABLE]))

    @reads
    def served(self, token: str) -> str:
        """The dotted name of the user's class."""
        self._check(token)
        return os.environ[CLASS_VARIABLE]

    def call(self, token: str, call: Any) -> Any:
        self._check(token)
        ticket, result = self._state.call(caller(), call)
        return then(self._resume, ticket) if ticket else result

    def batch(self, token: str, calls: Any) -> Any:
        self._check(token)
        return self._state.batch(caller(), calls)

    def interrupted(self, token: str, thread: int) -> None:
        self._check(token)
        self._state.interrupted(caller(), thread)

    @when(lambda self, ticket: self._state.is_due(ticket))
    def _resume(self, ticket: int) -> Any:
        return self._state.resume(ticket)

    @left
    def _left(self, session: str) -> None:
        self._state.left(session)

    def _check(self, token: str) -> None:
        if not hmac.compare_digest(token, os.environ.get(TOKEN_VARIABLE, "")):
            raise PermissionError(
                "the replicas have another token: that of the proxy which was there when they started"
            )
