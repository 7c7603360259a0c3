# SPDX-License-Identifier: Apache-2.0
"""Sends signals to the process group of a program."""

from dthreading._system.process_trees import group_of, signal_group

__all__ = ["is_member", "send"]

send = signal_group


def is_member(pid: int, group: int) -> bool:
    """Whether the process belongs to the group."""
    return group_of(pid) == group
