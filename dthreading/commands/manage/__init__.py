# SPDX-License-Identifier: Apache-2.0
"""The subcommands that change a group or its objects.

- `release`, `delete`, `purge`, `retry`, `fail` and `resize` each change one object. `object_changes` has the steps that
  they share.
- `objects` adds and removes users' replicated classes.
- `members`, `backup`, `recover` and `up` manage the replicas.
- `secret` and `grant` make credentials.
"""
