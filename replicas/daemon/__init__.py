# SPDX-License-Identifier: Apache-2.0
"""The I/O around one replica: its process, event loop, clock, sockets and disk.

The replica's *core* (`replicas/replica`) takes all decisions and does no I/O. The daemon passes it messages and the
time, and carries out what it asks for. Begin with `server.py`.

- `server.py` has `Daemon`, which connects the core to everything else.
- `admin_queries.py` routes operators' queries, and `namespace_limits.py` confines an operator to its namespaces.
- `health_check.py` gathers the status and logs problems, and `readiness.py` reports when the replica can serve.
- `capacity.py` measures how much data fits the memory and the disk.
- `class_workers.py` supervises the processes that run users' classes, and `dns_process.py` the process for DNS.
- `settings/` parses the options, and `startup/` gets a new replica into its group.
- `sockets/` has the connections, `disk/` the disk I/O, and `process/` the event loop and the process's own resources.
- `embedded/` has the additions for the embedded group, which programs start on their own machine.
- `metrics/` and `page/` serve the metrics and the live overview.
"""
