# SPDX-License-Identifier: Apache-2.0
"""Catching up: which replica is asked for chosen entries, up to which slot, and when to retry."""


class CatchUp:
    """The progress of fetching chosen entries from another replica, one page at a time.

    A request is repeated if it has had no answer for `timeout_ms`. The caller sends the requests.
    """

    __slots__ = ("_asked_ms", "_timeout_ms", "source", "target")

    def __init__(self, timeout_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._asked_ms = 0
        self.source: int | None = None
        """The replica that is being asked, or None while nothing is wanted."""
        self.target = 0
        """The last slot that is wanted."""

    def want(self, source: int, target: int, now_ms: int) -> bool:
        """Notes that `source` has the chosen slots up to `target`. Returns whether to send it a request now."""
        self.target = max(self.target, target)
        if self.source == source and now_ms - self._asked_ms < self._timeout_ms:
            return False
        self.source = source
        self._asked_ms = now_ms
        return True

    def retry(self, now_ms: int) -> int | None:
        """If the request has timed out, restarts its timer and returns the replica to ask again."""
        if self.source is None or now_ms - self._asked_ms < self._timeout_ms:
            return None
        self._asked_ms = now_ms
        return self.source

    def advance(self, slot: int, now_ms: int) -> int | None:
        """Notes that the entries up to `slot` have arrived. Returns the replica to ask for more, if more are wanted."""
        self._asked_ms = now_ms
        if slot >= self.target:
            self.source = None
        return self.source

    def stop(self) -> None:
        """Abandons the fetch."""
        self.source = None
        self.target = 0

    @property
    def retry_ms(self) -> int | None:
        """When to ask again, if a page is awaited."""
        if self.source is None:
            return None
        return self._asked_ms + self._timeout_ms
