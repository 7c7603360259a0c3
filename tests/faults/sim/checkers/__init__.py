# SPDX-License-Identifier: Apache-2.0
"""Checkers of a whole simulation, in addition to the workloads' own assertions.

`Watch` sees the log (log_monitor.py) and the results that threads get (call_outcomes.py). Both are compared with
the sequential program in models/reference.py, which has a model for each kind of object.
"""

from __future__ import annotations

from tests.faults.sim.checkers.instrumented import WatchedClient, WatchedProgram
from tests.faults.sim.checkers.log_monitor import Watch

__all__ = ["Watch", "WatchedClient", "WatchedProgram"]
