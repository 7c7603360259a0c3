# SPDX-License-Identifier: Apache-2.0
"""How the service thread deals with a link that another thread is in the middle of using.

That thread usually returns at once, but may never do so, as when a signal handler blocks it inside a write. So the
service thread never waits for it without a limit.
"""

from typing import Final

from dthreading._client.connection.link import LAST_WRITE_S, STUCK_S, Link
from dthreading._system.os_calls import NEVER, monotonic, sleep

__all__ = ["DroppedLinks", "WriteWatch", "close_soon"]

CLOSE_ANYWAY_S: Final = 60.0
"""After this, a dropped connection is closed even if a stuck thread still uses it."""

CLOSE_POLL_S: Final = LAST_WRITE_S / 100
"""How often `close_soon` tries again."""


class WriteWatch:
    """Marks a link as broken when another thread's write makes no progress."""

    def __init__(self) -> None:
        self._link: Link | None = None
        """The link that another thread was last found writing to, if any."""
        self._written = 0
        """Its count of writes, which has not changed from `_since` on."""
        self._since = 0.0

    @property
    def stuck_at(self) -> float:
        """When the watched write counts as stuck; NEVER if none is watched."""
        if self._link is None:
            return NEVER
        return self._since + STUCK_S + self._link.slack_s

    def check(self, link: Link, now: float) -> None:
        """Notes that another thread is writing to `link`, and marks the link as broken if that write is stuck."""
        if link is not self._link or link.written != self._written:
            self._link = link
            self._written = link.written
            self._since = now
        elif now >= self.stuck_at:
            link.broken = link.broken or "a thread did not come back from a write"

    def clear(self) -> None:
        """Stops watching."""
        self._link = None


class DroppedLinks:
    """Closes the links that are no longer needed, as soon as no other thread uses them."""

    def __init__(self) -> None:
        self._unclosed: list[tuple[float, Link]] = []
        """Each link that is still in use, with the time when it is closed anyway."""

    @property
    def links(self) -> list[Link]:
        """The links that are not closed yet."""
        return [link for _, link in self._unclosed]

    def close(self, link: Link, now: float) -> None:
        """Closes `link`, or leaves that to `close_due` if it is in use."""
        is_closed = link.close()
        if not is_closed:
            self._unclosed.append((now + CLOSE_ANYWAY_S, link))

    def close_due(self, now: float) -> None:
        """Closes the links that have become free, or have been in use for too long."""
        if not self._unclosed:
            return
        unclosed = []
        for close_at, link in self._unclosed:
            is_closed = link.close(at_once=now >= close_at)
            if not is_closed:
                unclosed.append((close_at, link))
        self._unclosed = unclosed


def close_soon(link: Link) -> None:
    """Closes the link, after giving a thread that still uses it a moment to return."""
    until = monotonic() + LAST_WRITE_S
    while not link.close():
        if monotonic() >= until:
            link.close(at_once=True)
            return
        sleep(CLOSE_POLL_S)
