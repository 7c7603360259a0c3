# SPDX-License-Identifier: Apache-2.0
"""Operators' queries and commands, and deadlock detection.

- `queries.py` is the entry point. It routes each query, and runs long searches in slices.
- `operator_commands.py` deletes objects, releases locks and ends sessions by force.
- `status.py` builds a replica's status.
- `ages.py` adds ages and rates to reports, since the replicated state has no times.
- `deadlocks.py` finds deadlocks, and tells the clients that are caught in them.
"""
