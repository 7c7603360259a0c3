# SPDX-License-Identifier: Apache-2.0
"""Imitates a pause before each use, so that a thousand of them need not wait for a lease each.

The group ends the session, the client's clock jumps past the lease, and the use begins before the service thread runs.
"""

import threading
import time
from collections.abc import Callable

from dthreading._client.session.calls import CHANGE, Target
from dthreading._client.settings import config
from dthreading._client.transport import client, runtime
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import Close, Lifetime
from tests.system.situations.table import Subject, Use
from tests.system.situations.trials import Trial, forget_holds

HEAD_START_S = 0.003
"""How long the use runs before the service thread. The result must be the same if that is not enough."""

OBSERVED = Target("table", "observed", "Event", (), Lifetime.NAMED)


def why_no_pause(subject: Subject) -> str:
    if subject.is_private:
        return "a private object makes no calls, or the same as a shared one"
    return "" if any(use.holding is None for use in subject.row.uses) else "all its uses begin with a hold"


class Pauses:
    """Must be made before the process's client, whose clock it replaces."""

    def __init__(self) -> None:
        assert not runtime.clients
        self._observer = client.Client(config.bind())
        self._paused_s = 0.0
        client._clock_for = lambda _: self._clock

    def _clock(self) -> float:
        return time.monotonic() + self._paused_s

    def _pause(self) -> Callable[[], None]:
        """Return the function that lets the service thread go on."""
        current = runtime.client()
        has_stopped, may_go_on = threading.Event(), threading.Event()

        def stand_still() -> None:
            session, link = current.service.session, current.service.dialer.link
            if session is not None and session.ready and link is not None:
                is_running = session.notes.about_process(session.id, is_outlived=True)
                link.outbox.extend([frame(encode(message)) for message in (*is_running, Close(session.id))])
                link.flush_last()
            self._paused_s += current.settings.lease
            has_stopped.set()
            may_go_on.wait()

        current.service.request(stand_still)
        has_stopped.wait()
        for _ in range(2):  # the replica has read the `Close` by its first answer, and applied it by its second
            self._observer.call(OBSERVED, "clear", (), CHANGE)
        return may_go_on.set

    async def check(self, subject: Subject, use: Use) -> None:
        """A use that begins without a hold has its usual result."""
        if use.holding is None:
            forget_holds()  # the holds that earlier uses have left
            trial = await Trial(subject.row, use, subject.make()).prepare()
            threading.Timer(HEAD_START_S, self._pause()).start()
            await trial.complete()
