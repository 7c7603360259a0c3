# SPDX-License-Identifier: Apache-2.0
"""The ids of groups.

A group that is recovered or restored from the data of a former group has the former group's id as a prefix of its own.
"""

__all__ = ["descendant", "descends"]


def descendant(group: str, name: str) -> str:
    """The id of a group that is made from the data of `group`; `name` is random."""
    return f"{group}.{name}"


def descends(group: str, former: str) -> bool:
    """Whether `group` has replaced `former`, directly or through other groups."""
    return group.startswith(f"{former}.")
