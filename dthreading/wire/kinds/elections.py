# SPDX-License-Identifier: Apache-2.0
"""How replicas recognise the lock behind `Election.leading`."""

from typing import Final

__all__ = ["LEADING_SUFFIX"]

LEADING_SUFFIX: Final = " (leading)"
"""Ends the name of that Lock, after the election's own. Its waiters are standbys, for which a long wait is normal."""
