# SPDX-License-Identifier: Apache-2.0
"""The model of a `RateLimiter`, which shares no code with that class.

It checks each grant: the limit holds by the group's clock, and no caller has waited longer. It cannot check a refusal,
since the worker may not have heard yet that an earlier waiter has left. But it knows the limit of each call exactly,
and so which amounts are too large.
"""

from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from dthreading.wire.classes.program import RATE_LIMITER, Program
from dthreading.wire.messages import Attach, Status
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.images import Image
from replicas.classes.library import Clock
from replicas.classes.worker_messages import CallOutcome, Change, unpack
from replicas.machine import log_commands
from tests.faults.sim.checkers.models.base import Caller, Waiting
from tests.faults.sim.checkers.models.user_classes import Object
from tests.faults.sim.classes import DATA

__all__ = ["LIMIT", "PERIOD_S", "Limiter"]

LIMIT: Final = 10
PERIOD_S: Final = 0.5005
"""It ends between two ticks of the simulated clock, so rounding never decides whether an amount counts."""


@dataclass
class _Grant:
    ends: float
    amount: int
    receipt: float | None


class Limiter(Object):
    """A limiter whose period is `PERIOD_S`."""

    def made(self) -> None:
        super().made()
        self.grants: list[_Grant] = []
        """Those that count at `now_ms`."""
        self.limit = _limit_in(self.arguments)

    def _check(self, arguments: tuple[Any, ...]) -> None:
        assert arguments[0] == RATE_LIMITER

    def admits(self, arguments: tuple[Any, ...]) -> bool:
        return True

    def program_came(self, attach: Attach) -> None:
        limit = _limit_in(attach.arguments)
        self.programs[attach.session, attach.handle] = {0: limit}
        self._note_limits({limit})

    def program_left(self, session: int, handle: int) -> None:
        del self.programs[session, handle]

    def _note_limits(self, limits: set[int]) -> None:
        """Let each call go by its own limit, unless the object has seen all of these."""
        known = {_limit_in(self.arguments), *self.given, *self.known_limits}
        if limits <= known:
            return
        self.known_limits = known | limits
        if self.given and not self.goes_by_programs:
            self.reference.seen.append("limiter: a new limit ended a resize")
            self.reference.touched.add(self.key)
            self.limit = max(gives[0] for gives in self.programs.values())
            self.arguments = (RATE_LIMITER, DATA.dumps([[self.limit, PERIOD_S], {}]), *self.arguments[2:])
            self.given, self.state = [self.limit], (self.reference.slot,)
        self.goes_by_programs = True

    def _limit_for(self, waiting: Waiting) -> int:
        limit = self.limit_of(waiting.caller.session, self.limit)
        self.reference.seen += ["limiter: a call had its own limit"] * (limit != self.limit)
        return limit

    def limit_changed(self, limit: int) -> None:
        self.limit = limit
        self.reference.seen.append("limiter: resized")

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        if caller.operation == "reset":
            self.grants, self.limit, self.given, self.known_limits = [], _limit_in(self.arguments), [], set()
            self.goes_by_programs = False
            self._note_limits({gives[0] for gives in self.programs.values()})
        if caller.operation != "can_spend":
            return super().call(caller, arguments)
        return True

    def ran(self, entry: log_commands.Ran) -> None:
        assert entry.now_ms >= self.now_ms, "the object's time went backwards"
        self.state, self.now_ms = entry.name, entry.now_ms
        self.grants = [grant for grant in self.grants if grant.ends > self.now_ms / 1000]
        for step, key, value in entry.steps:
            if (waiting := self._find(key)) is not None:
                self._step(waiting, step, value)
        if entry.change:
            self.fresh = Change(*unpack(entry.change)).is_as_made
            assert not (self.fresh and self.grants), "it may be dropped while amounts count"
            assert not self.fresh or self.limit == _limit_in(self.arguments), "it may be dropped with its new limit"

    def _step(self, waiting: Waiting, step: int, value: Any) -> None:
        name, values, *_ = waiting.data
        limit = self._limit_for(waiting)
        if name.endswith("spend") and values[0] > limit:
            assert step == CallOutcome.ANSWERED, f"{values[0]} may wait, although the limit is {limit}"
            assert value[0] == "ValueError", f"the limit is exceeded by an amount of {values[0]}"
            self.reference.seen += ["limiter: a waiter's amount became too large"] * self.starts_timeout(waiting)
            waiting.leave()
            self.told(waiting, value)
            return
        if step == CallOutcome.WAITS:
            self._wait(waiting)
            return
        assert step == CallOutcome.ANSWERED, value
        assert type(value) is bytes, f"{name}{values} has raised {value}, although the limit is {limit}"
        result = DATA.loads(value)
        if name == "settle":
            assert result == self._settle(*values)
        elif name == "resize":
            assert result == (values[0], PERIOD_S)
            self.do_resize(waiting.caller, values[0])
        elif name == "take":
            self._grant(waiting, 1, receipt=None)
        elif result is not None:
            self._grant(waiting, *values, receipt=result)
        waiting.leave()
        self.told(waiting, value)

    def _wait(self, waiting: Waiting) -> None:
        if not self.starts_timeout(waiting):
            waiting.data[-1] = True
            self.waiting.remove(waiting)
            self.waiting.append(waiting)
            self.reference.said.append((*waiting.caller[:3], int(Status.PARKED), None))

    def _grant(self, waiting: Waiting, amount: int, receipt: float | None) -> None:
        first = next(filter(self.starts_timeout, self.waiting), waiting)
        assert first is waiting, f"{waiting.caller} has overtaken {first.caller}"
        self.grants.append(_Grant(self.now_ms / 1000 + PERIOD_S, amount, receipt))
        assert sum(grant.amount for grant in self.grants) <= self._limit_for(waiting), "the limit is exceeded"
        if amount == self._limit_for(waiting) and self.starts_timeout(waiting):
            self.reference.seen.append("limiter: a waiter got the whole limit")

    def _settle(self, receipt: float, amount: int) -> bool:
        for grant in self.grants:
            if grant.receipt == receipt:
                grant.amount = amount
                self.reference.seen.append("limiter: settled")
                return True
        return False

    def view(self) -> tuple[Any, ...]:
        return tuple([grant.amount for grant in self.grants])

    def shown(self, shown: Any) -> tuple[Any, ...]:
        """Return the stored amounts that the next leader would count."""
        if not shown.pickled.image:
            return ()
        image = Image(_loaded())
        image.load(shown.pickled.image, shown.pickled.tables)
        limiter = image.user_object
        stored = [(ends, 1) for ends in limiter._ends]
        stored += [(receipt + PERIOD_S, amount) for receipt, amount in (limiter._amounts or {}).items()]
        return tuple([amount for ends, amount in stored if ends > self.now_ms / 1000])


def _limit_in(arguments: tuple[Any, ...]) -> int:
    (limit, _period_s), _keywords = DATA.loads(arguments[1])
    return int(limit)


@cache
def _loaded() -> LoadedProgram:
    return LoadedProgram(Program(RATE_LIMITER, ()).encode(), Clock(lambda: 0.0), dates=False)
