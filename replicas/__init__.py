# SPDX-License-Identifier: Apache-2.0
"""The server: `dthreading-server` and all that a replica is made of.

- `cli.py` parses the command line, and `lifecycle.py` starts and stops a replica.
- `daemon/` does a replica's I/O. `replica/` takes its decisions, and is called the *core*.
- `paxos/` makes the replicas agree on a log, and `storage/` keeps that log on a disk. `postgres/` does both jobs with a
  database instead.
- `machine/` applies the log to the group's state, and `objects/` has the locks, queues and other kinds of objects in
  that state.
- `classes/` runs the methods of users' classes in worker processes.
- `migration/` converts the data of earlier releases, and `recovery/` checks, restores and salvages data.
- `installing/` sets replicas up on hosts, and `dns/` publishes their addresses.
"""

__version__ = "0.16.0"
"""The version of the distribution `dthreading`. The server checks that both of its packages have the same one."""
