# SPDX-License-Identifier: Apache-2.0
"""The shared Event and Barrier for threads, whose state and waiters are in the group.

A barrier's action is the program's code, so the group cannot run it. When all parties have arrived, the group picks one
that has an action. That party runs it and reports the outcome, and only then do the others go on.
"""

from collections.abc import Callable

from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.handles.proxy import Proxy
from dthreading._client.holds.interrupts import finish_release
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import CHANGE, CHANGE_IN_ORDER, END_ACTION, READ, WAIT_BARRIER, WAIT_EVENT, Answer
from dthreading._client.session.replies import BarrierState
from dthreading._client.transport import runtime
from dthreading._system import unpatched
from dthreading.wire.kinds.primitives import NO_ACTION


class EventProxy(Proxy):
    """A shared Event."""

    probe = ("is_set", ())

    def is_set(self) -> bool:
        return bool(self.query("is_set", ()))

    def set(self) -> None:
        self.call("set", (), CHANGE)

    def clear(self) -> None:
        self.call("clear", (), CHANGE)

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until the flag is set. No call is made if the read cache knows that it is set already."""
        seconds = timeout_in_seconds(timeout)
        if seconds == 0:
            return self.is_set()
        cache = runtime.read_cache(self.target.group) if self.is_resolved else None
        if cache is not None and cache.finds_set(self.target):
            return True
        expected = None if cache is None else cache.expect(self.target, "is_set", ())
        answer = self.call("wait", (runtime.thread_token(),), WAIT_EVENT, seconds)
        if cache is not None:
            cache.store_wait(expected, answer)
        return answer.value is True

    def state_for_repr(self) -> bool | None:
        is_set: bool | None = self.peek("is_set")
        return is_set


class BarrierProxy(Proxy):
    """A shared Barrier."""

    probe = ("state", ())
    options = ("action", "timeout")
    action: Callable[[], object] | None = None
    timeout: float | None = None

    def wait(self, timeout: float | None = None) -> int:
        seconds = timeout_in_seconds(timeout)
        has_action = self.action is not None
        arguments = (has_action, runtime.thread_token())
        return self.pass_barrier(lambda: self.call("wait", arguments, WAIT_BARRIER, seconds))

    def pass_barrier(self, wait: Callable[[], Answer]) -> int:
        """Calls `wait`, runs the action if the group picks this party, and returns the order of arrival."""
        runs_action = False
        session = 0
        try:
            (index, runs_action), session = wait()
            if runs_action:
                assert self.action is not None, "only a party with an action is picked to run one"
                self.action()
                self._finish_action(session)
                runs_action = False  # from here on, an interrupt must not be reported as the action's failure
            return int(index)
        finally:
            if runs_action:
                self._fail_action(session)

    def _finish_action(self, session: int) -> None:
        """Reports that the action has succeeded."""
        try:
            self.call("action_done", (True,), END_ACTION, within=session)
        except RuntimeError as error:
            if error.args == (NO_ACTION,):
                raise unpatched.BrokenBarrierError from error
            raise

    def _fail_action(self, session: int) -> None:
        """Reports that the action has failed, or that its success could not be reported.

        All other parties wait for this, so it is retried after further interrupts. The caller raises the first error.
        """

        def report() -> bool:
            try:
                self.call("fail_action", (runtime.thread_token(),), END_ACTION, within=session)
            except Exception as error:  # noqa: BLE001 - the action has already ended, or the group is unreachable
                logger.debug("%r: the failure of its action could not be reported: %s", self.target, error)
            return True

        finish_release(self.target, report)

    def reset(self) -> None:
        self.call("reset", (), CHANGE_IN_ORDER)

    def abort(self) -> None:
        self.call("abort", (), CHANGE_IN_ORDER)

    @property
    def parties(self) -> int:
        parties, *_ = self.target.arguments
        return int(parties)

    def status(self) -> BarrierState:
        return BarrierState(*self.call("state", (), READ).value)

    def state_for_repr(self) -> BarrierState | None:
        answer = self.peek("state")
        return None if answer is None else BarrierState(*answer)
