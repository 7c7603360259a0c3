# SPDX-License-Identifier: Apache-2.0
"""Reports on the state, which they only read: listings, counts, traces and the wait-for graph.

- `inspection.py`: answers operators' queries about objects, their contents, and sessions.
- `metrics.py`: counts objects and wait queues for the metrics.
- `trace_recorder.py`: records the holders and waiters of one object over time.
- `wait_graph.py`: finds deadlocks.
- `warnings.py`: the warnings that clients get when they attach or exit.
"""
