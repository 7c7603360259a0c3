# SPDX-License-Identifier: Apache-2.0
"""Multi-Paxos with a stable leader, without I/O.

- `consensus.py` is the interface through which a replica uses this package.
- `core.py` has the class `Paxos`, with all rules for sending and receiving messages. Its docstring explains the
  algorithm.
- `election.py`, `leader.py` and `follower.py` hold the state of a candidate, a leader and a follower.
- `log.py` holds the log in memory, and tracks which part of it is on the disk.
- `messages.py` and `values.py` define the messages, the values in them, and the limits.
"""
