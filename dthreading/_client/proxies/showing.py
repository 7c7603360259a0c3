# SPDX-License-Identifier: Apache-2.0
"""The reads behind `repr`. An error report makes them for each variable, and must not wait for each.

Their wait in an outage is short, so they are only for a caller that has a text to fall back on. `str` has none.
"""

import _thread
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, Final

from dthreading._client.calls import runtime
from dthreading._client.calls.client import showing_thread
from dthreading.errors import GroupUnreachable

__all__ = ["RICH_PROBE", "ReprInOutage", "read_to_show", "repr_of_read"]

RICH_PROBE: Final = "awehoi234_wdfjwljet234_234wdfoijsdfmmnxpi492"
"""The attribute that rich asks of each object before `repr`, to detect a catch-all `__getattr__`. It is never read."""


def read_to_show(read: Callable[..., Any], *arguments: object) -> Any:
    """Returns `read(*arguments)`. All such reads together wait for an outage only once: see `Client._showing_s`."""
    context = copy_context()  # so that no interrupt can leave the variable set
    context.run(showing_thread.set, _thread.get_ident())
    return context.run(read, *arguments)


def repr_of_read(read: Callable[..., object], *arguments: object) -> str:
    """The `repr` of a view, which must not raise in an outage."""
    try:
        return repr(read_to_show(read, *arguments))
    except GroupUnreachable:
        return "<unknown>"


class ReprInOutage:
    """Sentry's hook: `repr` once an outage is too long for a failover. Otherwise None, and Sentry reads all items."""

    def __get__(self, instance: object, cls: type | None = None) -> Callable[[object], str] | None:
        clients = [] if runtime.is_in_process() else runtime.clients.copy().values()
        return repr if any(client.outage_s > client.settings.lease / 3 for client in clients) else None
