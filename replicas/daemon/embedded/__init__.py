# SPDX-License-Identifier: Apache-2.0
"""The replica of the embedded group, which sees the processes of its clients.

The *embedded group* is a single replica that a program starts by itself when no servers are configured.

- `embedded_daemon.py` has `EmbeddedDaemon`, which adds the other parts to the ordinary daemon.
- `program_lifetimes.py` ends unnamed objects when their programs have exited.
- `deferred_sync.py` skips the sync of the log for changes that need not survive a reboot.
- `shared_memory.py` and `call_log_files.py` maintain files that the replica shares with its clients.
- `projects.py` refuses a name that the same program may be using from another folder.
"""
