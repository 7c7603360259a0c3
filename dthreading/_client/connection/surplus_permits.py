# SPDX-License-Identifier: Apache-2.0
"""Prints a replica's warning that a semaphore which this process opens has more permits than its limit."""

from dthreading._client.discovery.advised_deletions import advised_deletion
from dthreading._client.process.printed_warnings import warn_once
from dthreading._client.session.core import ClientSession

__all__ = ["report"]


def report(handle: int, session: ClientSession) -> None:
    """Warns of the semaphore with that handle. It is only printed, since a correct program may leave permits."""
    newest_first = reversed(session.handles.items())  # only this thread, the serving one, changes them
    target = next((target for target, bound in newest_first if bound == handle), None)
    if target is not None:  # otherwise the program has dropped it already
        warn_once(
            f"{target} has more permits than its limit, because it was released more often than acquired. It stays so"
            f" for later runs: `{advised_deletion(target)}` resets it once no program uses it. If the permits are"
            " meant, pass owned=False"
        )
