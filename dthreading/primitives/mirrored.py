# SPDX-License-Identifier: Apache-2.0
"""Loads all primitives, with all that a call needs, and makes them ready for forks.

The package imports it when the first of them is asked for; so does whatever else makes proxies.
"""

from dthreading.primitives import (  # noqa: F401 - private objects' classes
    forking,
    local_conditions,
    local_read_write_lock,
    local_signals,
)
from dthreading.primitives.complaints import PrivateNameWarning
from dthreading.primitives.lifetimes import delete

__all__ = ["PrivateNameWarning", "delete"]

forking.install()
