# SPDX-License-Identifier: Apache-2.0
"""The queries of operators, and the replicas' answers: statuses, problems, lists of objects and backups.

- `query_table` lists the queries, and `timeouts` says how long their senders wait.
- `status` has the format of a replica's status and of the group's overview. `answers` has the other formats.
- `problems` derives from a status what needs an operator's attention.
- `listing` sorts and describes listed objects, and `deadlocks` describes a deadlock.
- `backup_format` writes and verifies backup files.
"""
