# SPDX-License-Identifier: Apache-2.0
"""Records calls to locks and queues, and checks their history for linearizability.

`watching` intercepts the calls and `recording` numbers and stores them. `linearizability` searches for an order that
the `models` explain, `fairness` for a waiter that was overtaken, and `report` prints what was found.
"""

from dthreading.testing.history.history import History, Undecided

__all__ = ["History", "Undecided"]
