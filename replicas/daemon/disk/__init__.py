# SPDX-License-Identifier: Apache-2.0
"""The daemon's disk I/O: the data directory, syncs of the log, snapshots and backups.

- `data_directory.py` opens the directory at a start, and `damage_advice.py` words the advice if it is damaged.
- `log_writer.py` syncs the log in batches.
- `snapshot_thread.py` writes, sends and receives snapshots, and `backup_sender.py` sends one to an operator.
- `snapshot_check.py` checks that a snapshot can be loaded, in a child process that runs `proof_child.py`.
- `new_group.py` makes a new group from an old one's state, for a restore or a recovery.
- `io_thread.py` has the thread on which blocking work is done.
"""
