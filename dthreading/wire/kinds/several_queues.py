# SPDX-License-Identifier: Apache-2.0
"""The call of `task_from`, which takes one item from the first of several queues that has one.

It carries the handles of all its queues, as a transaction does. Its answer is (sizes, bodies, index): a batch of one
item, and the position of that item's queue among the handles. An empty batch means that this handle was refused. The
client then calls that queue, and so gets the reason, which only its own replica may know.
"""

from typing import Final

from dthreading.wire.kinds.transactions import TRANSACT

GET_FIRST: Final = "get_first"
"""The name of the operation."""

QUEUES_MAX: Final = 64
"""The most queues of one call. A replica enters and leaves the wait queue of each, and runs no other call meanwhile."""

WITH_HANDLES: Final = frozenset({TRANSACT, GET_FIRST})
"""The operations whose first argument is the packed handles of their objects."""
