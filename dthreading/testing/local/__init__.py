# SPDX-License-Identifier: Apache-2.0
"""A group inside the test's process, with a clock that the test moves, and other processes that threads play.

- `local_group` has the group, which applies commands to the replicas' real state machine.
- `clients` has the simulated processes that use the group, and the clock.
"""

from dthreading.testing.local.clients import LocalClient
from dthreading.testing.local.local_group import LocalGroup, group

__all__ = ["LocalClient", "LocalGroup", "group"]
