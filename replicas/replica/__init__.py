# SPDX-License-Identifier: Apache-2.0
"""One replica without I/O: joins consensus and the state, and serves clients, peers and operators.

Start with `core.py`. Its class `Replica` owns all the other parts, and routes messages between them.

- `context.py` has the state that the parts share.
- `output.py` defines the requests that a replica makes of its *shell*, the caller that does all I/O.
- `peer_messages.py` defines the messages between replicas, apart from those of Paxos.
- `leader_role.py` does a leader's work. Its `proposer.py` queues commands for the log, and logs the time.
- `applier.py` applies the chosen entries, and sends their replies.
- `class_runner.py` and `class_runner_records.py` run the methods of users' classes in worker processes.
- `snapshots.py` decides when to write a snapshot, and fetches a peer's.
- `audits.py` compares the states of the replicas.
- `formation.py` forms a new group.
- `progress.py` notices changes of leader, and whether a follower is catching up.
- `clients/`, `leases/`, `members/` and `admin/` handle connections, sessions' leases, membership and operators.
"""
