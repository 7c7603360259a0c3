# SPDX-License-Identifier: Apache-2.0
"""Real replicas as processes of this machine, which a test starts and harms.

- `group` has `Group`, which starts the replicas, injects faults, and restores the group between tests.
- `replicas` has one replica's process and address, and the functions that query replicas.
- `reaper` kills the processes and removes their files, even if the test's process is killed.
"""

from dthreading.testing.groups.group import Group
from dthreading.testing.groups.replicas import Replica, ask_each, until

__all__ = ["Group", "Replica", "ask_each", "until"]
