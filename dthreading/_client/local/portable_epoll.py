# SPDX-License-Identifier: Apache-2.0
"""The part of `select.epoll` that `ParentSocket` needs, on top of `poll`, for systems other than Linux."""

from dthreading._system import os_calls
from dthreading._system.descriptors import Descriptor, Pipe
from dthreading._system.platforms import POLLIN

__all__ = ["PortableEpoll"]


class PortableEpoll:
    """As with epoll, a thread may register a descriptor while another waits, and a closed descriptor is dropped."""

    def __init__(self) -> None:
        self._watched: dict[int, tuple[Descriptor, int]] = {}
        """Each descriptor and its events, by number."""
        self._wakeup = Pipe()
        """Ends a running `poll` system call, so that the next one includes a new descriptor."""
        self.register(self._wakeup.fileno(), POLLIN)

    def register(self, number: int, events: int) -> None:
        """Watches the descriptor, also in a wait that has already begun."""
        self._watched[number] = Descriptor(number), events
        self._wakeup.write()

    def unregister(self, number: int) -> None:
        """Stops watching the descriptor. Only for the thread that calls `poll`."""
        self._watched.pop(number, None)

    def poll(self, timeout_s: float | None) -> list[tuple[int, int]]:
        """Waits until descriptors are ready, and returns (number, events) for each, or an empty list after the timeout.

        The timeout starts again when a descriptor is registered or dropped. None means no limit.
        """
        timeout_ms = None if timeout_s is None else timeout_s * 1000
        while polled := self._poll_once(timeout_ms):
            ready = []
            for number, events in polled:
                descriptor, _ = self._watched[number]
                if not descriptor.is_ours():  # it was closed, and its number may have been reused
                    self.unregister(number)
                elif number == self._wakeup.fileno():
                    self._wakeup.drain()
                else:
                    ready.append((number, events))
            if ready:
                return ready
        return []

    def close(self) -> None:
        """Closes the wakeup pipe. The watched descriptors stay open."""
        self._wakeup.close()

    def _poll_once(self, timeout_ms: float | None) -> list[tuple[int, int]]:
        """Polls with a new poll object and a copy of `_watched`, to which other threads may add meanwhile."""
        poller = os_calls.poll()
        for descriptor, events in list(self._watched.values()):
            poller.register(descriptor.number, events)
        return list(poller.poll(timeout_ms))
