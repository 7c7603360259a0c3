# SPDX-License-Identifier: Apache-2.0
"""The formats of a queue's options and declarations, and the rules for redelivered and failed items.

Replicas, clients and private queues all use these rules. An item *returns* to its queue when its consumer dies or fails
to process it.
"""

import math
from typing import Final, NamedTuple

from dthreading.wire.identifiers import EDITS, left_out
from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.limits import DELAY_US_MAX

# --- Redelivered and failed items

BACKOFF_FAILURES: Final = 3
"""From this failure on, an item waits for a *backoff*, if its queue has neither `max_deliveries` nor a `retry_delay`.

An item that always fails would otherwise run at full speed, and hold up the others. The first retries come at once,
since one or two failures may not be the item's fault.

The program has not asked for this delay, so its loops must not end because of it. Unlike other delayed items, an item
in its backoff therefore counts for `qsize`, and a getter that would otherwise raise `Empty` receives it early.
"""

_FIRST_BACKOFF_S: Final = 1.0

FAILED_SUFFIX: Final = ".failed"
"""The suffix that turns a queue's name into the name of the queue of its failed items."""

FAILED_ARGUMENTS: Final = (0, False)
"""The (maxsize, redeliver) of a queue of failed items: it is unbounded, and does not redeliver."""

REASON_CHARS_MAX: Final = 200
"""The length to which the reason of a failure is cut. The replicas keep one for each failed item."""

RETRY_DELAY_MAX_S: Final = 300.0
"""The default of `retry_delay_max`, unless `retry_delay` is longer."""

_HASH_RANGE: Final = 2**32
_HASH_FACTOR: Final = 0x9E3779B1
"""A prime near `_HASH_RANGE` divided by the golden ratio, which spreads consecutive numbers evenly."""


def retry_delay_us(serial: int, returns: int, first_s: float, longest_s: float | None = None) -> int:
    """Returns how long the item numbered `serial` is held back after it has returned `returns` times (at least once).

    The delay begins at `first_s`, and doubles with each return up to `longest_s`. Jitter adds up to a quarter, so that
    items which fail together do not return together. The jitter is a hash in integer arithmetic, not a random number,
    so all replicas agree on it.

    If `longest_s` is None, it is the longer of RETRY_DELAY_MAX_S and `first_s`. The limit includes the jitter.
    """
    if longest_s is None:
        longest_s = max(RETRY_DELAY_MAX_S, first_s)
    doublings = min(returns - 1, DELAY_US_MAX.bit_length())  # more would exceed the limit anyway
    delay_us = math.ceil(first_s * 1e6) << doublings
    hashed = serial * returns * _HASH_FACTOR % _HASH_RANGE
    jitter_us = delay_us * hashed // (4 * _HASH_RANGE)
    return min(delay_us + jitter_us, math.ceil(longest_s * 1e6), DELAY_US_MAX)


def backoff_us(serial: int, returns: int, longest_s: float | None) -> int:
    """Returns the backoff of an item that has returned `BACKOFF_FAILURES` times or more, as `retry_delay_us` does."""
    return retry_delay_us(serial, returns - BACKOFF_FAILURES + 1, _FIRST_BACKOFF_S, longest_s)


# --- Taking an item from one of several queues

GET_FIRST: Final = "get_first"
"""The operation of `task_from`, which takes one item from the first of several queues that has one.

The call carries the handles of all its queues, as a transaction does. Its answer is (sizes, bodies, index): a batch of
one item, and the position of that item's queue among the handles. An empty batch means that this handle was refused.
The client then calls that queue, and so gets the reason, which only its own replica may know.
"""

QUEUES_MAX: Final = 64
"""The most queues of one call. A replica enters and leaves the wait queue of each, and runs no other call meanwhile."""

WITH_HANDLES: Final = frozenset({TRANSACT, GET_FIRST})
"""The operations whose first argument is the packed handles of their objects."""


# --- The options of a queue


class QueueOptions(NamedTuple):
    """A queue's constructor arguments, in the order in which a client sends them in its `Attach` message.

    The first two are always sent. A new option must go at the end.
    """

    maxsize: int = 0
    redeliver: bool = False
    max_deliveries: int | None = None
    retry_delay: float | None = None
    retry_delay_max: float | None = None
    keep_results: float | None = None
    """0 turns it off. None always counts as left out, since a client of release 0.15.0 cannot flag it as such."""

    def arguments(self) -> tuple[object, ...]:
        """Returns the tuple to send. Trailing Nones are dropped, as in the stored arguments of existing queues."""
        arguments = list(self)
        while arguments[-1] is None:
            arguments.pop()
        return tuple(arguments)


ALL_LEFT_OUT: Final = EDITS | sum(map(left_out, range(len(QueueOptions._fields))))
"""The handle flags that mark every argument as omitted, so that attaching accepts the queue's existing options."""

# Positions in `QueueOptions`.
REDELIVER: Final = QueueOptions._fields.index("redeliver")
MAX_DELIVERIES: Final = QueueOptions._fields.index("max_deliveries")
KEEP_RESULTS: Final = QueueOptions._fields.index("keep_results")
RETRY_OPTIONS: Final = tuple(range(MAX_DELIVERIES, KEEP_RESULTS + 1))
"""The options that may change while other processes use them."""


# --- Declarations

DECLARE: Final = "declare"
"""The operation by which a process tells the group how it uses an unnamed queue.

It answers the text of the group's objection, or "" if there is none. `replicas/objects/queues/ownership.py` explains
the rule that the group applies.
"""

CURE: Final = "Pass private=True to keep the runs apart, which is also much quicker, or name= to share the queue"

LINEAGE_CHARS_MAX: Final = 1000
"""The longest *lineage*: the id of a process's program, and then those of its ancestors, separated by spaces."""

# The *roles* of a process are a combination of these flags. It never loses one.
PUTS: Final = 1
"""The process has called a put."""
FILLS: Final = 2
"""The process has put something other than None before it had received an item."""
TAKES: Final = 4
"""The process has called a get of any kind."""
WORKS: Final = 8
"""The process has called a get that waits, or any get after it had filled the queue."""
WAITS: Final = 16
"""The process has called a get that waits."""
SHARES: Final = 32
"""The process has shown that it means to share the queue, or it is a child of a fork or of `multiprocessing`."""
ON_SERVERS: Final = 64
"""The process has configured servers, so it only wants advice, and is never refused."""
ALL_ROLES: Final = 127

# A declaration says what is to happen if another program owns the queue. A process that puts is always refused.
REFUSE: Final = 0
REPORT: Final = 1
"""The call answers the objection, and records nothing."""
WAIT: Final = 2
"""The call waits until the owner has ended."""
