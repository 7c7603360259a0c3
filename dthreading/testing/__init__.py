# SPDX-License-Identifier: Apache-2.0
"""Tools for users' tests and ours: groups, machines, faults, and a checker of histories."""

__all__ = ["NotHere"]


class NotHere(Exception):
    """The feature is not available on this system or for this kind of group. The message says why."""
