# SPDX-License-Identifier: Apache-2.0
"""`--database`: a replica without a disk, whose log and snapshots PostgreSQL keeps.

- `consensus/` decides who leads and what is written, without I/O. Read it first.
- `daemon.py` is the server, which carries out those decisions.
- `link.py` sends the log's requests without blocking, and `statements.py` has their SQL.
- `tables.py` defines the tables, and has the blocking operations on them.
- `snapshots.py` saves and loads whole states, and `snapshot_rows.py` has the SQL for that.
- `connecting.py` opens connections, and checks that the database is suitable.
"""
