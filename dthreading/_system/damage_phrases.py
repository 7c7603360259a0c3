# SPDX-License-Identifier: Apache-2.0
"""The phrases by which a client of the embedded group recognizes damage in its replica's last message.

The two may be of different releases, so the wording must not change.
"""

from typing import Final

__all__ = ["IS_DAMAGED", "IS_DAMAGED_BY_BUG"]

IS_DAMAGED: Final = " is damaged"
"""Occurs in each refusal that is due to damaged data. The client then starts no replica until a file has changed."""

IS_DAMAGED_BY_BUG: Final = f"{IS_DAMAGED} by a bug in dthreading"
"""Occurs in the last message of a replica that a bug has stopped, at its start or later."""
