# SPDX-License-Identifier: Apache-2.0
"""A bounded semaphore that all clients share."""

from concoord.object.semaphore import Semaphore
from concoord.threadingobject.dboundedsemaphore import DBoundedSemaphore


class BoundedSemaphore(Semaphore):
    def __init__(self, count: int = 1) -> None:
        self.semaphore = DBoundedSemaphore(count)
