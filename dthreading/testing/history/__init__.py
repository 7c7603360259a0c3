# SPDX-License-Identifier: Apache-2.0
"""Records calls to locks and queues, and checks their history for linearizability.

- `history` has `History`, the entry point.
- `wrappers` intercepts the calls, and `recording` numbers and stores them as the `Call` objects of `recorded`.
- `linearizability` searches for an order that explains the calls and for overtaken waiters, and describes a violation.
- `models` says which answers each kind of object may give.
"""

from dthreading.testing.history.history import History, Undecided

__all__ = ["History", "Undecided"]
