# SPDX-License-Identifier: Apache-2.0
"""Imports all primitives and their local classes, and installs the fork hooks.

The package imports this when the first primitive is asked for, and so does any other module that makes proxies.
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

forking.install()  # last: its hooks must run first before a fork, and last after one
