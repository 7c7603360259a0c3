# SPDX-License-Identifier: Apache-2.0
"""Real replicas as processes of this machine, which a test starts and harms."""

from dthreading.testing.groups.group import Group
from dthreading.testing.groups.replicas import Replica, ask_each, until

__all__ = ["Group", "Replica", "ask_each", "until"]
