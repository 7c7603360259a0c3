# SPDX-License-Identifier: Apache-2.0
"""A reentrant lock that all clients share."""

from concoord.object.lock import Lock
from concoord.threadingobject.drlock import DRLock


class RLock(Lock):
    def __init__(self) -> None:
        self.lock = DRLock()
