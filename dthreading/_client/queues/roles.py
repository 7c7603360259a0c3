# SPDX-License-Identifier: Apache-2.0
"""Tells the group how this process uses an unnamed queue, so that two runs of a script do not mix their jobs.

An *unnamed* queue is shared without a `name=`, as at the top level of a module. A threaded script with such a queue
expects to get the jobs that it has put. If it is started twice, both programs use one queue, and take each other's
jobs. So the embedded group keeps other programs away from a queue that one program both fills and works on.
`replicas/objects/queues/ownership.py` has the rule.

A *role* is a flag such as PUTS or TAKES. A process declares each of its roles once per session, before the first call
that needs it. That costs a few round trips in all, and later puts and gets only compare two numbers.

The roles of all threads and tasks are declared together, and each of them waits while any role is undeclared. So no put
or get gets ahead of a declaration that the group is about to refuse.

A task must not wait like that, since the later calls of its loop would overtake its put: a sentinel or a `shutdown`
would reach the group before the job. So a task only sends the declaration, and makes its call right behind it. If the
group refuses the declaration, it refuses that call too.
"""

import weakref
import zlib
from contextlib import suppress
from typing import Any, Final, Protocol
lazy from collections.abc import Callable, Sequence

from dthreading._client.process import deadlines, identity
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import NO_SESSION, READ, Answer, CallPolicy
from dthreading._client.session.calls import TAKES as RETRIED
from dthreading._client.transport import runtime
from dthreading._client.transport.life_cycle import new_wake
from dthreading._system import unpatched
from dthreading._system.os_calls import getpid, monotonic
from dthreading._system.processes import find, program_of
from dthreading.errors import AmbiguousName, LimitExceeded
from dthreading.wire.kinds.queue_rules import (
    CURE,
    DECLARE,
    FILLS,
    ON_SERVERS,
    PUTS,
    REFUSE,
    REPORT,
    SHARES,
    TAKES,
    WAIT,
    WAITS,
    WORKS,
    QueueOptions,
)
from dthreading.wire.values import encode_item

ANCESTORS_MAX: Final = 16
"""The most ancestors in a lineage (see `_describe_process`). Their ids fit into `LINEAGE_CHARS_MAX`."""

SILENCE_S: Final = 5.0
"""How long a refused daemon thread leaves the program to end with the error of another call, such as `join`."""

_SLEEP_S: Final = 3600.0
_ENCODED_NONE: Final = encode_item(None)

# A declaration times out, and waits through an outage, as the put or get does that it precedes.
_BEFORE_PUT: Final = CallPolicy(parks=True, on_lost=RETRIED, expired="full")
_BEFORE_GET: Final = CallPolicy(parks=True, on_lost=RETRIED, expired="empty", needs_answer=True)
_SENT_AHEAD: Final = _BEFORE_PUT._replace(is_ignored=True)


type SendAhead = Callable[[str, tuple[object, ...], CallPolicy, Callable[[Answer | Exception], object]], None]
"""Sends an operation with its arguments and policy, and returns at once. The last argument gets the outcome."""


class _Caller(Protocol):
    """The part of `calls.QueueCaller` that is needed here. That module imports this one."""

    @property
    def send_ahead(self) -> SendAhead | None: ...

    async def call(
        self, operation: str, arguments: tuple[object, ...], policy: CallPolicy, seconds: float | None
    ) -> Answer: ...


class _Timer(Protocol):
    """The part of `calls.Timer` that is needed here."""

    waits: bool

    @property
    def is_endless(self) -> bool: ...

    def next_timeout(self) -> float | None: ...


def _describe_process() -> tuple[str, int]:
    """Returns this process's lineage, and the roles that it has at every queue.

    The *lineage* names the process's program, the process and its ancestors, so that the group can recognise relatives.
    """
    note = identity.note()
    if not note.program:  # its children would count as other programs, so it must not keep them out
        return note.process, SHARES
    pid_space, _, program = note.program.rpartition(" ")
    names = [program]
    process = find(getpid())
    while process is not None and len(names) <= ANCESTORS_MAX:
        names.append(str(process))
        process = find(process.parent)
    prefix = zlib.crc32(pid_space.encode())
    is_child = len(list(program_of(getpid()))) > 1
    return " ".join(f"{prefix:x}.{name}" for name in names), SHARES if is_child else 0


class Roles:
    """The roles that this process has at one unnamed queue, and how many of them the group knows."""

    def __init__(self, queue: Any, client: runtime.Client) -> None:
        self.has_received = False
        """Whether a get has returned an item. Later puts pass work on, and do not fill the queue."""
        self._lineage, self._wanted = _describe_process()
        options = QueueOptions(*queue.target.arguments)
        has_retries = options.redeliver or options.max_deliveries or options.retry_delay or options.retry_delay_max
        if has_retries or queue.serializer is not None:
            self._wanted |= SHARES
        if not client.settings.embedded:
            self._wanted |= ON_SERVERS
        self._client = weakref.proxy(client)
        self._declared = 0
        """The roles that the group has accepted in `_session`."""
        self._session = NO_SESSION
        self._refusal = ""
        """The message with which the group has refused this process, or "" if it has not."""
        self._has_refused_put = False
        self._has_warned = False
        self._sent_ahead: set[int] = set()
        """The roles of the latest declaration that a task has sent, until the group answers it."""

    def add_put(self, bodies: Sequence[bytes], *, is_plain: bool) -> bool:
        """Adds the roles of a put of these encoded items. Returns whether the caller has to `declare` first."""
        roles = self._wanted | (PUTS if is_plain else PUTS | SHARES)
        if not (roles & FILLS or self.has_received) and any(body != _ENCODED_NONE for body in bodies):
            roles |= FILLS
        self._wanted |= roles
        return self._wanted != self._declared or self._client.session != self._session

    def add_get(self, *, waits: bool, is_plain: bool) -> bool:
        """Adds the roles of a get. Returns whether the caller has to `declare` first."""
        roles = TAKES if is_plain else TAKES | SHARES
        if waits:
            roles |= WORKS | WAITS
        elif self._wanted & FILLS:
            roles |= WORKS
        self._wanted |= roles
        return self._wanted != self._declared or self._client.session != self._session

    def add_sharing(self) -> bool:
        """Notes that the queue is meant to be shared. Returns whether the group has yet to learn that."""
        self._wanted |= SHARES
        return bool(self._declared) and not self._declared & SHARES

    async def declare(self, caller: _Caller, timer: _Timer, *, is_get: bool = False) -> None:
        """Declares all roles before a put or get that has this timer.

        Raises:
            AmbiguousName: the group keeps this program away from the queue.

        """
        if self._refusal:
            self._has_refused_put |= not is_get
            raise AmbiguousName(self._refusal)
        if not runtime.may_wait():  # a finalizer cannot wait for the answer, so the next call declares instead
            return
        policy = READ if not timer.waits else _BEFORE_GET if is_get else _BEFORE_PUT
        if_owned = REPORT if is_get and timer.is_endless else REFUSE
        may_wait_for_owner = if_owned == REPORT and not self._wanted & (PUTS | ON_SERVERS)
        if not may_wait_for_owner and (send := caller.send_ahead) is not None:
            self._declare_ahead(send)
            return
        while True:
            roles = self._wanted
            try:
                arguments = (self._lineage, roles, if_owned)
                objection, session = await caller.call(DECLARE, arguments, policy, timer.next_timeout())
            except AmbiguousName as error:
                self._has_refused_put |= not is_get
                self.note_refusal(error)
                raise
            except TypeError, LimitExceeded:  # the group is too old for the rule, or full and has to be drained
                objection, session = "", self._client.session
            if not objection or roles & ON_SERVERS:
                break
            self._warn(f"{objection}. This get waits until that program has ended")
            if_owned = WAIT
        self._note_accepted(roles, objection, session)

    def _declare_ahead(self, send: SendAhead) -> None:
        """Sends the declaration, unless it is under way already, and does not wait for its answer."""
        roles = self._wanted
        unanswered = {roles}

        def on_outcome(outcome: Answer | Exception) -> None:
            if isinstance(outcome, Answer):
                self._note_accepted(roles, *outcome)
            elif isinstance(outcome, AmbiguousName):
                self.note_refusal(outcome)
            elif isinstance(outcome, TypeError | LimitExceeded):  # as in `declare`
                with suppress(ReferenceError):  # the client has been replaced
                    self._note_accepted(roles, "", self._client.session)
            unanswered.clear()

        if roles not in self._sent_ahead:
            send(DECLARE, (self._lineage, roles, REFUSE), _SENT_AHEAD, on_outcome)
            self._sent_ahead = unanswered

    def _note_accepted(self, roles: int, objection: str, session: int) -> None:
        if objection:
            self._warn(objection)
        if not self._refusal:
            self._declared = roles | (self._declared if session == self._session else 0)
            self._session = session

    def _warn(self, text: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning("%s", text)

    def note_refusal(self, error: AmbiguousName) -> None:
        """Makes a refusal by this rule last for the rest of the process, and logs it, since workers swallow errors."""
        if not self._refusal and CURE in str(error):  # a name can also be ambiguous between two folders
            self._refusal, self._declared = str(error), 0
            logger.error("%s", error)

    def silence_daemon_thread(self, timer: _Timer) -> None:
        """Holds back the refusal of a daemon thread's get that has no time limit.

        The refusal has been logged, and the program's next put or `join` raises it. The tracebacks of idle workers
        would only bury that error, so this never returns once a put has raised. Otherwise it returns after `SILENCE_S`,
        since the program may have put all its jobs already, and would wait for this thread for ever.
        """
        is_endless = timer.is_endless and deadlines.current_limit() is None
        if not (self._refusal and is_endless and unpatched.current_thread().daemon):
            return
        until = monotonic() + SILENCE_S
        while self._has_refused_put or monotonic() < until:
            self._client.sleep_on(new_wake(), _SLEEP_S if self._has_refused_put else SILENCE_S)
