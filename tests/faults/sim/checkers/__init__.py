# SPDX-License-Identifier: Apache-2.0
"""Checkers of a whole simulation, in addition to the workloads' own assertions.

`LogMonitor` sees the log (log_monitor.py) and the results that threads get (call_outcomes.py). Both are compared with
the sequential program in models/reference.py, which has a model for each kind of object.
"""

from tests.faults.sim.checkers.instrumented import MonitoredClient, MonitoredProgram
from tests.faults.sim.checkers.log_monitor import LogMonitor

__all__ = ["LogMonitor", "MonitoredClient", "MonitoredProgram"]
