# SPDX-License-Identifier: Apache-2.0
"""Reports changes of the session's state to the user, once each: in the log, and to `on_lost`.

A session with nothing at stake, such as that of a worker blocked in `get()`, is replaced without harm. Its jeopardy and
its loss are logged as INFO only.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.connection.long_waits import LONG_S
from dthreading._client.process import logger as notifier
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import PendingCall
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._client.settings.config import Lost
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import NEVER
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.settings.config import Settings

__all__ = ["Reporter", "holders", "on_session_lost"]

NAMES_MAX: Final = 8
"""Objects named in a log line; a client may use thousands."""

EXIT_LOST: Final = 70
"""The process's status with on_lost="exit" (EX_SOFTWARE of sysexits.h)."""

AGAIN_S: Final = 0.5
"""The pause between attempts to start the thread for `on_lost`, while the process cannot create threads."""

PAUSE_S: Final = 1.0
"""A session that follows another within this time continues its outage. After a longer gap the count restarts."""

holders: Final[list[Callable[[int], bool]]] = []
"""Each tells whether this process holds anything in the session with the given id."""

on_session_lost: Final[list[Callable[[int], object]]] = []
"""Each is called with the id of a lost session, unless the program has set `on_lost`. They must not block."""


class Reporter:
    """Reports on the sessions of one client."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._session: ClientSession | None = None
        self._known = State.NEW
        self._silent_since: float | None = None
        self._silence_logged = False
        self._over_at = NEVER
        """Since when there is no session."""
        self._log_jeopardy: Callable[..., None] = logger.warning
        self._unreported: deque[Lost] = deque()
        """Losses not yet passed to `on_lost`, because no thread could be started."""
        self.again_at = NEVER
        """When `report_silence` tries that again."""

    def report(self, session: ClientSession) -> None:
        """Reports the session's state if it has changed."""
        try:
            self._report(session)
        except BaseException:  # noqa: BLE001 - or the call that triggered this report would be lost
            notifier.report_exception()

    def _report(self, session: ClientSession) -> None:
        state, known = session.state, self._known if session is self._session else State.NEW
        if state is known and session is self._session:
            return
        self._session, self._known = session, state
        if state is State.LOST and self._settings.on_lost is None:
            for notify in on_session_lost:
                notify(session.id)
        if state is State.JEOPARDY:
            self._log_jeopardy = logger.warning if self._has_state_to_lose(session) else logger.info
            self._log_jeopardy(
                "session %d is in jeopardy: no replica has acknowledged a keepalive for half a lease (%g s)%s",
                session.id, self._settings.lease, self._in_use(session),
            )  # fmt: skip
        elif state is State.CONNECTED and known is State.JEOPARDY:
            self._log_jeopardy("session %d is safe again", session.id)
        elif state is State.LOST and not self._has_state_to_lose(session):
            logger.info("session %d is over, and held nothing: %s", session.id, session.why_over)
        elif state is State.LOST:
            try:
                logger.error(
                    "session %d is lost: %s; what it held may be another's by now%s",
                    session.id, session.why_over, self._in_use(session),
                )  # fmt: skip
            finally:
                self._call_on_lost(Lost(session.id, session.why_over))

    def refused(self, call: PendingCall) -> None:
        """Reports the error of an unwaited call. If it was answered early, its caller had lost the hold without
        knowing.
        """
        if call.policy.is_ignored:
            return
        what = f"{call} was refused"
        try:
            logger.error("%s, and nobody waits for it: %s", what, call.error)
        finally:
            if call.is_copy and call.session is not None:
                self._call_on_lost(Lost(call.session.id, f"{what} after it had returned: {call.error}"))

    def _has_state_to_lose(self, session: ClientSession) -> bool:
        """Whether the session's end loses anything, or the user has set `on_lost`. Private objects end with the
        session, and what users' classes keep for it is unknown here.
        """
        return (
            self._settings.on_lost is not None
            or session.cut_short
            or any(target.lifetime == Lifetime.PRIVATE or target.kind == "Object" for target in list(session.handles))
            or any(holds(session.id) for holds in holders)
        )

    def report_silence(self, session: ClientSession, now: float, error: Exception | None) -> None:
        """Warns once per outage that no replica answers, so that a program does not hang without explanation."""
        if now >= self.again_at:
            self._start_callbacks(now + AGAIN_S)
        if session.over:
            self._over_at = min(self._over_at, now)
            return
        over_at, self._over_at = self._over_at, NEVER
        if session.ready:
            if self._silence_logged:
                logger.info("a replica answers again")
            self._silent_since, self._silence_logged = None, False
        elif self._silent_since is None or now - over_at > PAUSE_S:
            self._silent_since, self._silence_logged = now, False
        elif not self._silence_logged and self._is_long(now - self._silent_since, error):
            if session.id and not session.pending:
                return  # nobody waits yet
            self._silence_logged = True
            logger.warning(
                "no replica has answered for %.0f s, and whatever may wait goes on waiting%s",
                now - self._silent_since, f": {error}" if error is not None else "",
            )  # fmt: skip

    def _is_long(self, silent_s: float, error: Exception | None) -> bool:
        """The embedded group gets a whole lease: it may be starting, which is slow on a busy machine."""
        lease = self._settings.lease
        return silent_s >= lease or (silent_s >= LONG_S and error is not None and not self._settings.embedded)

    def _in_use(self, session: ClientSession) -> str:
        names = [repr(target) for target in list(session.handles)]
        more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
        return f"; in use: {', '.join(names[:NAMES_MAX])}{more}" if names else ""

    def _call_on_lost(self, lost: Lost) -> None:
        match self._settings.on_lost:
            case None:
                pass
            case "interrupt":
                with loading():
                    import signal  # noqa: PLC0415 - only needed here

                # A real signal: `_thread.interrupt_main` does not wake a sleeping main thread.
                if hasattr(signal, "pthread_kill"):
                    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
                else:
                    signal.raise_signal(signal.SIGINT)
            case "exit":
                logger.error("this process ends, as on_lost='exit' says")
                notifier.finish()
                os._exit(EXIT_LOST)
            case call:
                assert callable(call)
                self._unreported.append(lost)
                self._start_callbacks(0.0)

    def _start_callbacks(self, again_at: float) -> None:
        """Calls `on_lost` in a thread of its own: it may use locks, which need the service thread."""
        call: Any = self._settings.on_lost
        self.again_at = again_at
        while self._unreported:
            try:
                threading.Thread(
                    target=call, args=(self._unreported[0],), name="dthreading-on-lost", daemon=True
                ).start()
            except RuntimeError:  # too many threads
                return
            self._unreported.popleft()
        self.again_at = NEVER
