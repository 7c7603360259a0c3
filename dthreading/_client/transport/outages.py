# SPDX-License-Identifier: Apache-2.0
"""Lets calls fail at once while the group is unreachable, for callers that can do without it, such as a cache.

A call normally waits for a whole lease before it raises `GroupUnreachable`. A web server that did so for each lookup in
its cache would be down with the group. So after one call has found the group unreachable, a *probe* thread repeats a
read until the group answers, and meanwhile `failing_fast` refuses further calls.

The outage lasts as long as the probe thread does. So it ends without any further call, and a forked child does not
inherit it.
"""

import contextlib
import threading
import weakref
from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading._client.process import deadlines
from dthreading._client.session.calls import PEEK, Target
from dthreading._client.transport import runtime
from dthreading._system.os_calls import Thread, monotonic, sleep
from dthreading._system.signal_masks import block_signals
from dthreading.errors import DThreadingError, GroupUnreachable, OutcomeUnknown

CONFIRM_S: Final = 0.5
"""How long calls wait for a new probe before they fail fast. A session can be lost while the group is reachable."""

RETRY_S: Final = 0.25
"""The probe's pause after a failure. Most failures take a whole lease, during which the client keeps dialing."""


class _Outage(NamedTuple):
    """A suspected outage. It is confirmed if its probe still runs at the time `confirmed_at`."""

    probe: threading.Thread
    confirmed_at: float
    reason: str

    def lasts(self) -> bool:
        """Returns whether the group is still unreachable.

        If the outage is not confirmed yet, this waits to find out.
        """
        self.probe.join(deadlines.at_most(max(0.0, self.confirmed_at - monotonic())))
        return self.probe.is_alive()


_outages: Final[weakref.WeakKeyDictionary[runtime.Client, _Outage]] = weakref.WeakKeyDictionary()
"""The latest outage of each client, which may be over."""

_checks: Final[weakref.WeakKeyDictionary[runtime.Client, _Outage]] = weakref.WeakKeyDictionary()
"""The latest probe of `is_answering` for each client. No call has failed, so `failing_fast` ignores these."""


@contextlib.contextmanager
def failing_fast(container: Target, *, waits: bool = True) -> Iterator[None]:
    """Wraps calls of `container`: refuses them during an outage, and begins an outage if they get no answer.

    `container` must have the operation "size", which the probe calls. A coroutine must not block, so it passes
    `waits=False`, and waits by itself while `is_unconfirmed`, both before this context and after its error.

    Raises:
        GroupUnreachable: an earlier call in such a context has found the group unreachable, and it is not back.

    """
    client = runtime.client(container.group)
    outage = _outages.get(client)
    if outage is not None and outage.lasts():
        raise GroupUnreachable(
            f"{container} was not called: the group has not answered since this error: {outage.reason}"
        )
    try:
        yield
    except (GroupUnreachable, OutcomeUnknown) as error:
        if _outages.get(client) is outage:  # else another thread has started a probe meanwhile
            _begin_outage(client, container, str(error), waits=waits)
        raise


def is_unconfirmed(container: Target) -> bool:
    """Returns whether an outage of the container's group is suspected, and its probe has yet to show if it is real."""
    outage = _outages.get(runtime.client(container.group))
    if outage is None or deadlines.has_passed():
        return False
    return monotonic() < outage.confirmed_at and outage.probe.is_alive()


def is_answering(container: Target) -> bool:
    """Whether the container's group answers a read now. Only the first check of an outage waits, for `CONFIRM_S`."""
    if runtime.is_in_process():
        return True
    client = runtime.client(container.group)
    check = _checks.get(client)
    if check is None or not check.probe.is_alive():
        try:
            check = _checks[client] = _start_probe(client, container, reason="")
        except RuntimeError:  # no thread can be started
            return True
    session = client.service.session
    is_reconnecting = session is not None and bool(session.id) and not (session.ready or session.over)
    return not is_reconnecting and not check.lasts()


def _begin_outage(client: runtime.Client, container: Target, reason: str, *, waits: bool) -> None:
    """Starts a probe. With `waits`, returns when the outage is over or confirmed, so that no later call waits."""
    with contextlib.suppress(RuntimeError):  # if no thread can be started, calls do not fail fast
        outage = _outages[client] = _start_probe(client, container, reason)
        if waits:
            outage.probe.join(deadlines.at_most(CONFIRM_S))


def _start_probe(client: runtime.Client, container: Target, reason: str) -> _Outage:
    probe = Thread(
        target=_wait_for_group, args=(client, container), name="dthreading-probe", daemon=True, is_brief=True
    )
    probe.start()
    return _Outage(probe, monotonic() + CONFIRM_S, reason)


def _wait_for_group(client: runtime.Client, container: Target) -> None:
    """Runs in the probe thread. Returns when the group answers, or the client is closed."""
    block_signals()
    with contextlib.suppress(DThreadingError, TypeError, ValueError):  # a refusal is an answer too
        while not client.closed:
            with contextlib.suppress(GroupUnreachable):
                client.call(container, "size", (), PEEK)
                return
            sleep(RETRY_S)
