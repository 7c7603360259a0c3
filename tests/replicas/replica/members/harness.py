# SPDX-License-Identifier: Apache-2.0
"""A running group for the tests of membership changes."""

from tests.replicas.replica.harness import Group


def group(size: int) -> tuple[Group, int]:
    """A group whose leader has heard from all members, and that leader."""
    made = Group(size)
    leader = made.leader()
    made.pass_ms(1500)
    return made, leader
