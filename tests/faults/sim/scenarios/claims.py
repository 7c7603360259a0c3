# SPDX-License-Identifier: Apache-2.0
"""The program of those seeds of the scenario `rate-limits` that have a `Claim` in the place of the limiter."""

import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from dthreading.objects import named, reset
from dthreading.objects.ready import Claim
from tests.faults.sim.clients.programs import LOSSES, Program

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process

__all__ = ["Claiming"]

DURATIONS_S: Final = (0.0505, 0.5005, 3.0005)
"""The longest outlasts a session's lease."""


class Claiming(Program):
    """Takes a claim, or extends or releases it with the latest token that any process has got."""

    _token = ""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, rng, named("job", Claim))

    def _turn(self, rng: random.Random, claim: Claim) -> None:
        way = rng.random()
        with suppress(*LOSSES):
            if way < 0.7:
                self._token = claim.take(rng.choice(DURATIONS_S)) or self._token
            elif way < 0.85:
                claim.extend(self._token, rng.choice(DURATIONS_S))
            elif way < 0.98:
                claim.release(self._token)
            else:
                reset(claim)
