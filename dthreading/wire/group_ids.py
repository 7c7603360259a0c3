# SPDX-License-Identifier: Apache-2.0
"""The ids of groups. That of one that was made of what another's replica held begins with the other's."""

from __future__ import annotations

__all__ = ["descendant", "descends"]


def descendant(group: str, name: str) -> str:
    """The id of a group that is made of what a replica of `group` held; `name` is random."""
    return f"{group}.{name}"


def descends(group: str, former: str) -> bool:
    """Whether `former` was given up for `group`, or for one that was given up for it."""
    return group.startswith(f"{former}.")
