# SPDX-License-Identifier: Apache-2.0
"""Judges of a whole world, beside what its workloads see for themselves. A map, no more.

`Watch` sees the log (watch.py) and what threads are told (told.py); `reference.py` is the sequential program that both
are held against, with a model for each kind of object.
"""

from __future__ import annotations

from tests.faults.sim.checkers.instrumented import WatchedClient, WatchedProgram
from tests.faults.sim.checkers.log_monitor import Watch

__all__ = ["Watch", "WatchedClient", "WatchedProgram"]
