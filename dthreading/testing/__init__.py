# SPDX-License-Identifier: Apache-2.0
"""For tests, yours and ours. `local` is a group inside the process: no sockets, no disk, nothing to start. `groups` has
real replicas, which a `nemesis` harms, and `machines` has machines for them and for a test's programs. `history`
records what threads and processes asked of locks and queues, and judges whether what they were told could have been. A
`resource` knows whether a lost lock did harm, and `plugin` brings all of it to pytest.
"""

__all__ = ["NotHere"]


class NotHere(Exception):
    """What was asked for does not exist on this system, or for this kind of group. The sentence says why."""
