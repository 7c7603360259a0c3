# SPDX-License-Identifier: Apache-2.0
"""What threads and processes asked of locks and queues, and whether what they were told could have been.

`watching` intercepts the calls and `recording` numbers and stores them. `linearizability` searches for an order that
the `models` explain, `fairness` for a waiter that was overtaken, and `report` prints what was found.
"""

from dthreading.testing.history.history import History, Undecided

__all__ = ["History", "Undecided"]
