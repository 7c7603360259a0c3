# SPDX-License-Identifier: Apache-2.0
"""Session leases: when the leader renews them, and when it lets them expire.

- `leader_tasks.py` keeps the deadlines of the leases on the leader, and proposes the end of silent sessions.
- `reads.py` confirms keepalives and reads with a quorum, so that they need no log entry.
- `process_exits.py` ends a session without waiting for its lease, if its process is known to be gone.
- `revoked_sessions.py` ends all sessions safely after a database has lost commits.
"""
