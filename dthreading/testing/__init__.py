# SPDX-License-Identifier: Apache-2.0
"""Tools for users' tests and ours: groups, machines, faults, and a checker of histories.

- `groups` starts real replicas as processes, and `local` simulates a group inside the test's process.
- `machines` runs programs on simulated or real machines, and injects faults into those programs.
- `nemesis` injects faults into the replicas. `slow_disk` is the server with a disk that a test can slow down.
- `resource` detects lost updates and stale fences, and `history` checks recorded calls for linearizability.
- `plugin` is the pytest plugin, which `pytest_dthreading` loads.
- `pipes`, `relay` and `timeline` are small helpers of the others.
"""

__all__ = ["NotHere"]


class NotHere(Exception):
    """Raised when a testing feature is not available on this system, or for this kind of group.

    The message says why.
    """
