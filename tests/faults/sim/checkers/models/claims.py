# SPDX-License-Identifier: Apache-2.0
"""The model of a `Claim`, which shares no code with that class. Its view is the taker that operators are shown."""

from typing import Any, NamedTuple

from dthreading.wire.classes.program import CLAIM
from replicas.classes.worker_messages import AT, CallOutcome, Change, unpack
from replicas.machine import log_commands
from tests.faults.sim.checkers.models.base import Waiting
from tests.faults.sim.checkers.models.user_classes import Object
from tests.faults.sim.classes import DATA

__all__ = ["ClaimModel"]


class _Hold(NamedTuple):
    token: str
    ends: float
    taker: str
    """The label of the session that has taken the claim."""


class ClaimModel(Object):
    """A claim whose durations end between two ticks of the simulated clock, so that rounding decides nothing."""

    hold: _Hold | None = None

    def _check(self, arguments: tuple[Any, ...]) -> None:
        assert arguments[0] == CLAIM

    def discard(self) -> None:
        super().discard()
        self.hold = None

    def ran(self, entry: log_commands.Ran) -> None:
        assert entry.now_ms >= self.now_ms, "the object's time went backwards"
        self.state, self.now_ms = entry.name, entry.now_ms
        for step, key, value in entry.steps:
            if key == AT:
                assert self._valid_hold() is None, "a claim has expired early"
                self.hold = None
                self.reference.seen.append("claim: expired")
            elif (waiting := self._find(key)) is not None:
                self._step(waiting, step, value)
        if entry.change:
            self.fresh = Change(*unpack(entry.change)).is_as_made
            assert not (self.fresh and self.hold), "it may be dropped while it is taken"

    def _valid_hold(self) -> _Hold | None:
        return self.hold if self.hold is not None and self.hold.ends > self.now_ms / 1000 else None

    def _step(self, waiting: Waiting, step: int, value: Any) -> None:
        name, values, *_ = waiting.data
        assert step == CallOutcome.ANSWERED, value
        result, label = DATA.loads(value), self.reference.sessions[waiting.caller.session].label
        if name == "take":
            self._take(label, *values, token=result)
        else:
            assert result == self._use_token(label, name, *values), f"{name}{values} has returned {result}"
        waiting.leave()
        self.told(waiting, value)

    def _take(self, label: str, seconds: float, token: str | None) -> None:
        hold = self._valid_hold()
        assert (token is None) == (hold is not None), f"take has returned {token}, while the claim is {hold}"
        if token is not None:
            self.hold = _Hold(token, self.now_ms / 1000 + seconds, label)
            self.reference.seen.append("claim: taken")
        elif hold is not None and hold.taker != label:
            self.reference.seen.append("claim: refused to another process")

    def _use_token(self, label: str, name: str, token: str, seconds: float = 0.0) -> bool:
        """Extend or release the claim, and return whether the token is valid."""
        hold = self._valid_hold()
        if hold is None or hold.token != token:
            return False
        self.hold = hold._replace(ends=self.now_ms / 1000 + seconds) if name == "extend" else None
        if self.hold is not None and hold.taker != label:
            self.reference.seen.append("claim: extended by another process")
        return True

    def view(self) -> tuple[Any, ...]:
        if self.hold is None:
            return None, None
        return self.hold.taker, (int(1000 * self.hold.ends) + 1) // 1000

    def shown(self, shown: Any) -> tuple[Any, ...]:
        summary = shown.summary()
        return summary.get("taken_by"), summary.get("taken_until")
