# SPDX-License-Identifier: Apache-2.0
"""Reads an object's state for `repr`, without letting an outage hold up an error report.

An error report, as of Sentry or rich, calls `repr` for each variable of each frame. The error is often that the group
is unreachable. If each of those reads waited for a lease, the report would take minutes.
"""

import _thread
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, Final

from dthreading._client.transport import runtime
from dthreading._client.transport.client import repr_thread
from dthreading.errors import (
    GroupUnreachable,
)

RICH_PROBE: Final = "awehoi234_wdfjwljet234_234wdfoijsdfmmnxpi492"
"""The attribute that rich asks of each object before `repr`, to detect a catch-all `__getattr__`. It is never read."""


def read_to_show(read: Callable[..., Any], *arguments: object) -> Any:
    """Returns `read(*arguments)`, for a `repr`. All such reads together wait for an outage only once.

    An error report calls `repr` for each variable, and must not wait for each (see `repr_thread`). The wait is
    short, so this is only for a caller that has a text to fall back on, which `str` has not.
    """
    context = copy_context()  # so that no interrupt can leave the variable set
    context.run(repr_thread.set, _thread.get_ident())
    return context.run(read, *arguments)


def repr_of_read(read: Callable[..., object], *arguments: object) -> str:
    """Returns the `repr` of the result of a read, or "<unknown>" during an outage."""
    try:
        return repr(read_to_show(read, *arguments))
    except GroupUnreachable:
        return "<unknown>"


class ReprInOutage:
    """The attribute `__sentry_repr__` of handles, which keeps Sentry's error reports from waiting for an outage.

    It is `repr` once an outage has lasted too long to be a failover. Otherwise it is None, and Sentry reads all items.
    """

    def __get__(self, instance: object, cls: type | None = None) -> Callable[[object], str] | None:
        clients = [] if runtime.is_in_process() else runtime.clients.copy().values()
        return repr if any(client.outage_s > client.settings.lease / 3 for client in clients) else None
