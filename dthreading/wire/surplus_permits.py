# SPDX-License-Identifier: Apache-2.0
"""How a client asks for the warning that a semaphore has more permits than its limit, and how a replica sends it."""

from typing import Final

from dthreading.wire.handles import left_out

__all__ = ["OWNED", "SURPLUS_PERMITS"]

OWNED: Final = left_out(1)
"""A handle's flag: the program opens a semaphore without `owned=False`, and understands the warning.

A semaphore's `Attach` has only one argument, so no machine version reads this bit, and it changes no reply.
"""

SURPLUS_PERMITS: Final = 2
"""The number of a `QueryAnswer` whose value is the handle of a semaphore with more permits than its limit.

It is no NOTICE, since a client passes those to its log handlers. The number 1 is `change_counts.OFFER`.
"""
