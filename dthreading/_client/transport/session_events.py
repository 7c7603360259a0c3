# SPDX-License-Identifier: Apache-2.0
"""Reports changes of the session's state to the program, once each: in the log, and through the setting `on_lost`.

A session is in *jeopardy* when no keepalive was acknowledged for half a lease, and *lost* when its lease has ended. A
session with nothing at stake, such as that of a worker blocked in `get()`, is replaced without harm. So its jeopardy
and its loss are logged only as INFO.

`Reporter` decides what to report, and `LossHandler` carries out `on_lost`, by which a program reacts to the loss of
what it held. `SilenceLog` warns when no replica answers at all. All three run in the service thread.
"""

import os
from collections import deque
from typing import Final
lazy from collections.abc import Callable

from dthreading._client.process import logger as process_logger
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import PendingCall, SessionKey
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._client.settings.config import Lost
from dthreading._client.transport.long_waits import LONG_S
from dthreading._system import unpatched
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import NEVER, Thread
from dthreading._system.signal_masks import programs_signals
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.settings.config import Settings

EXIT_LOST: Final = 70
"""The process's status with on_lost="exit" (EX_SOFTWARE of sysexits.h)."""

CALLBACK_RETRY_S: Final = 0.5
"""The pause between attempts to start the thread for `on_lost`, while the process cannot create threads."""


class LossHandler:
    """Carries out the setting `on_lost` for one client. It belongs to the service thread."""

    def __init__(self, settings: Settings) -> None:
        self.retry_at = NEVER
        """When `tick` is due."""
        self._settings = settings
        self._unreported: deque[Lost] = deque()
        """Losses not yet passed to the user's callback, because no thread could be started."""

    def handle(self, lost: Lost) -> None:
        """Does what the setting says: nothing, interrupt the main thread, exit, or start a callback."""
        match self._settings.effective_on_lost:
            case None:
                pass
            case "interrupt":
                _interrupt_main_thread()
            case "exit":
                logger.error("this process ends, because on_lost='exit' is set")
                process_logger.finish()
                os._exit(EXIT_LOST)
            case _:
                self._unreported.append(lost)
                self._start_callbacks(retry_at=0.0)  # the first retry is due at once

    def tick(self, now: float) -> None:
        """Tries again to start the callbacks that are left, if that is due."""
        if now >= self.retry_at:
            self._start_callbacks(retry_at=now + CALLBACK_RETRY_S)

    def _start_callbacks(self, retry_at: float) -> None:
        """Calls `on_lost` for each unreported loss. If a thread cannot be started, this is retried at `retry_at`.

        Each call has a thread of its own, since `on_lost` may use locks, which need the service thread.
        """
        on_lost = self._settings.effective_on_lost
        assert callable(on_lost)
        self.retry_at = retry_at
        while self._unreported:
            lost = self._unreported[0]
            try:
                with programs_signals():
                    Thread(target=on_lost, args=(lost,), name="dthreading-on-lost", daemon=True).start_for_program()
            except RuntimeError:  # too many threads
                return
            self._unreported.popleft()
        self.retry_at = NEVER


def _interrupt_main_thread() -> None:
    """Sends a real SIGINT: `_thread.interrupt_main` does not wake a sleeping main thread."""
    with loading():
        import signal  # noqa: PLC0415 - only needed here

    if hasattr(signal, "pthread_kill"):
        signal.pthread_kill(unpatched.main_thread().ident or 0, signal.SIGINT)
    else:
        signal.raise_signal(signal.SIGINT)


# --- Reporting the session's state

NAMES_MAX: Final = 8
"""The most objects that a log line names. A client may use thousands."""

OUTAGE_GAP_S: Final = 1.0
"""If a session begins within this time of the previous one's end, their silences count as one outage."""

holders: Final[list[Callable[[SessionKey], bool]]] = []
"""Functions that tell whether this process holds anything in a given session.

`holds.records` appends its function, since this lower layer may not import that module.
"""

on_session_open: Final[list[Callable[[SessionKey], object]]] = []
"""Functions to call with a new session. They must not block."""

on_session_lost: Final[list[Callable[[SessionKey], object]]] = []
"""Functions to call with a lost session, unless the program has set `on_lost`. They must not block.

`dthreading.asyncio` appends one, which cancels the blocks that have lost their locks.
"""

on_every_loss: Final[list[Callable[[SessionKey], object]]] = []
"""Functions to call with every lost session, after those of `on_session_lost`, even if the program has set `on_lost`.
"""


class Reporter:
    """Reports on the sessions of one client, and passes their losses to `on_lost`."""

    def __init__(self, settings: Settings, on_lost: LossHandler) -> None:
        self._settings = settings
        self._on_lost = on_lost
        self._session: ClientSession | None = None
        """The session that `_reported_state` refers to."""
        self._reported_state = State.NEW
        self._log_jeopardy: Callable[..., None] = logger.warning
        """Logs at the level of the latest jeopardy, so that the recovery is logged at the same level."""

    def report(self, session: ClientSession) -> None:
        """Reports the session's state if it has changed."""
        process_logger.call_and_report(self._report, session)  # an error would lose the call that has led here

    def _report(self, session: ClientSession) -> None:
        state = session.state
        previous = State.NEW
        if session is self._session:
            previous = self._reported_state
            if state is previous:
                return
        self._session = session
        self._reported_state = state
        if state is State.JEOPARDY:
            self._report_jeopardy(session)
        elif state is State.CONNECTED and previous is State.JEOPARDY:
            self._log_jeopardy("session %d is safe again", session.id)
        elif state is State.CONNECTED:
            for notify in on_session_open:
                notify(session.key)
        elif state is State.LOST:
            try:
                self._report_loss(session)
                _report_signals(session)
            finally:  # afterwards, since a cancelled block may at once drop its hold, or end the program
                self._notify_of_loss(session)

    def _report_jeopardy(self, session: ClientSession) -> None:
        is_at_risk = not session.is_promised and self._has_state_to_lose(session)
        self._log_jeopardy = logger.warning if is_at_risk else logger.info
        self._log_jeopardy(
            "session %d is in jeopardy: no replica has acknowledged a keepalive for %g s, which is half a lease%s",
            session.id, self._settings.lease / 2, _in_use(session),
        )  # fmt: skip

    def _report_loss(self, session: ClientSession) -> None:
        if not self._has_state_to_lose(session):
            logger.info("session %d is over, and held nothing: %s", session.id, session.why_over)
            return
        try:
            logger.error(
                "session %d is lost: %s; what it held may be another's by now%s",
                session.id, session.why_over, _in_use(session),
            )  # fmt: skip
        finally:  # a failure to log must not suppress `on_lost`
            self._on_lost.handle(Lost(session.id, session.why_over + _where(self._settings)))

    def _notify_of_loss(self, session: ClientSession) -> None:
        if self._settings.effective_on_lost is None:
            for notify in on_session_lost:
                notify(session.key)
        for notify in on_every_loss:
            notify(session.key)

    def report_refusal(self, call: PendingCall) -> None:
        """Logs the error of a call that nobody waits for.

        If the call is the copy of a release that has already returned (an early release), its caller had lost the lock
        without knowing, so `on_lost` is called too.
        """
        if call.policy.is_ignored:
            return
        what = f"{call} was refused"
        try:
            logger.error("%s, and no caller is waiting to receive the error: %s", what, call.error)
        except Exception:  # noqa: BLE001 - from the user's log record factory; other callers are yet to be woken
            process_logger.report_exception()
        finally:
            if call.is_copy and call.session is not None:
                self._on_lost.handle(Lost(call.session.id, f"{what} after it had returned: {call.error}"))

    def _has_state_to_lose(self, session: ClientSession) -> bool:
        """Returns whether the program loses anything when the session ends, or has set `on_lost`.

        A session in another group counts only if it holds something, or the outage of a cache could end the program.
        """
        targets = list(session.attachment_ids)
        if not self._settings.key:
            uses_classes = any(target.kind == "Object" for target in targets)
            if self._settings.on_lost is not None or session.cut_short or uses_classes:
                return True
        if any(target.lifetime == Lifetime.PRIVATE for target in targets):  # these end with the session
            return True
        return holds_anything(session)


def holds_anything(session: ClientSession) -> bool:
    """Returns whether this process has a lock, a permit or a task of that session."""
    return any(holds(session.key) for holds in holders)


def _report_signals(session: ClientSession) -> None:
    """Logs each semaphore of which a lost session may have taken a signal that no caller got."""
    for semaphore in dict.fromkeys(str(call.target) for call in session.unreceived_signals()):
        logger.error(
            "%s may have lost a signal: session %d ended while this process was confirming it", semaphore, session.id
        )


def _where(settings: Settings) -> str:
    """Returns the end of a message that names the group, or "" for the process's own."""
    return f" (in {settings.key})" if settings.key else ""


def _in_use(session: ClientSession) -> str:
    """Returns the end of a log line that lists the session's objects, or "" if it has none."""
    names = [repr(target) for target in list(session.attachment_ids)]
    if not names:
        return ""
    text = "; in use: " + ", ".join(names[:NAMES_MAX])
    if len(names) > NAMES_MAX:
        text += f" and {len(names) - NAMES_MAX} more"
    return text


class SilenceLog:
    """Warns once per outage that no replica answers, so that a program does not hang without explanation."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._silent_since: float | None = None
        """When the current outage began; None while a replica answers."""
        self._is_logged = False
        """Whether the warning about the current outage was logged."""
        self._over_at = NEVER
        """When the last session ended; NEVER while there is a session."""

    def update(self, session: ClientSession, now: float, error: Exception | None) -> None:
        """Logs the start or end of an outage. The service thread calls this in each iteration.

        `error` says why there is no connection, if that is known.
        """
        if session.over:
            self._over_at = min(self._over_at, now)  # keeps the first time that it was seen to be over
            return
        follows_gap = now - self._over_at > OUTAGE_GAP_S
        self._over_at = NEVER
        if session.ready:
            if self._is_logged:
                logger.info("a replica answers again")
            self._silent_since = None
            self._is_logged = False
        elif self._silent_since is None or follows_gap or session.is_optional:
            self._silent_since = now
            self._is_logged = False
        elif not self._is_logged and self._is_long(now - self._silent_since, error):
            self._warn_unless_idle(session, now - self._silent_since, error)

    def _warn_unless_idle(self, session: ClientSession, silent_s: float, error: Exception | None) -> None:
        was_connected = session.id != 0 or bool(session.notes.runs_joined)  # in this session, or an earlier one
        if was_connected and not session.pending:
            return  # the client reconnects in the background, and no caller waits for it yet
        self._is_logged = True
        cause = "" if error is None else f": {error}"
        cause += _where(self._settings)
        logger.warning("no replica has answered for %.0f s, and calls that can wait keep waiting%s", silent_s, cause)

    def _is_long(self, silent_s: float, error: Exception | None) -> bool:
        """Returns whether a silence deserves a warning: after one lease, or after `LONG_S` if its cause is known.

        The embedded group always gets a whole lease, since it may be starting, which is slow on a busy machine.
        """
        if silent_s >= self._settings.lease:
            return True
        return silent_s >= LONG_S and error is not None and not self._settings.embedded
