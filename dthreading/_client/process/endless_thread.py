# SPDX-License-Identifier: Apache-2.0
"""The class of the client's threads that may run until the process ends."""

from dthreading._system.os_calls import Thread

__all__ = ["EndlessThread"]


class EndlessThread(Thread):
    """A thread that a program can join, with all others of `threading.enumerate()`, without waiting for ever."""

    pydev_do_not_trace = True
    is_ending = False
    """Whether the thread has finished its work after all. It sets this itself."""

    def join(self, timeout: float | None = None) -> None:
        """Returns at once if there is no timeout, unless the thread is ending."""
        if timeout is not None or self.is_ending:
            super().join(timeout)
