# SPDX-License-Identifier: Apache-2.0
"""The arguments of the operation `declare`, by which a process tells the group how it uses an unnamed queue.

`replicas/objects/kinds/queues/ownership.py` explains the rule that the group applies to these declarations.
"""

from typing import Final

DECLARE: Final = "declare"
"""The operation. It answers the text of the group's objection, or "" if there is none."""

CURE: Final = "Pass private=True to keep the runs apart, which is also much quicker, or name= to share the queue"

LINEAGE_CHARS_MAX: Final = 1000
"""The longest *lineage*: the id of a process's program, and then those of its ancestors, separated by spaces."""

# The *roles* of a process are a combination of these flags. It never loses one.
PUTS: Final = 1
"""The process has called a put."""
FILLS: Final = 2
"""It has put something other than None before it had received an item."""
TAKES: Final = 4
"""It has called a get of any kind."""
WORKS: Final = 8
"""It has called a get that waits, or any get after it had filled the queue."""
WAITS: Final = 16
"""It has called a get that waits."""
SHARES: Final = 32
"""It has shown that it means to share the queue, or it is a child of a fork or of `multiprocessing`."""
ON_SERVERS: Final = 64
"""It has configured servers, so it only wants advice, and is never refused."""
ALL_ROLES: Final = 127

# A declaration says what is to happen if another program owns the queue. A process that puts is always refused.
REFUSE: Final = 0
REPORT: Final = 1
"""The call answers the objection, and records nothing."""
WAIT: Final = 2
"""The call waits until the owner has ended."""
