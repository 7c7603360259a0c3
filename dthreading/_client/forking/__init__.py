# SPDX-License-Identifier: Apache-2.0
"""Shares a process's private objects with the children that it forks.

- `hooks`: the fork hooks, which decide what happens to each object.
- `fork_server`: gives each child of the fork server of `multiprocessing` its own objects instead.
- `daemon_check`: reports a parent that has forked under a lock, and then exits.
- `lending`: leaves private queues with the parent until a child uses one.
- `parent_socket`: the socket over which a child asks its parent for such a queue.
"""
