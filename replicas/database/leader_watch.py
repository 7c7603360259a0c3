# SPDX-License-Identifier: Apache-2.0
"""A follower's failure detector for the leader, which sees that leader only through the database."""

from collections.abc import Callable
from typing import NamedTuple

from replicas.database.requests import Found
from replicas.paxos.consensus import Timing

__all__ = ["LeaderWatch"]


class _SignOfLife(NamedTuple):
    """The fields of a view of which a live leader changes at least one at each heartbeat."""

    term: int
    beat: int
    last: int


class LeaderWatch:
    """Follows the leader's signs of life in the views that one replica reads.

    A *view* is the result of one poll of the database. The queries are meaningful only after `observe` has had one from
    the present connection. `rng` returns a random number from 0 to 1.
    """

    def __init__(self, timing: Timing, rng: Callable[[], float]) -> None:
        self._timing = timing
        self._rng = rng
        self._last_sign: _SignOfLife | None = None  # None until the first view on the present connection
        self._leader_deadline_ms = 0  # when the leader counts as dead without a new sign of life
        self._reconnect_deadline_ms = 0  # by when the other replicas should have reconnected too
        self._views_without_leader = 0  # consecutive views that did not show the leader's connection

    def observe(self, view: Found, now_ms: int, latency_ms: int) -> None:
        """Records a view that the database took `latency_ms` to return."""
        sign = _SignOfLife(view.term, view.beat, view.last)
        if sign != self._last_sign or view.busy:  # a leader whose statement is still running counts as alive
            # The timeout is randomized, and grows with the database's latency, which delays the leader too.
            timeout_ms = int(self._timing.election_ms * (1 + self._rng())) + 2 * latency_ms
            if self._last_sign is None:
                self._reconnect_deadline_ms = now_ms + timeout_ms
            self._last_sign = sign
            self._leader_deadline_ms = now_ms + timeout_ms
        if any(member.id == view.leader for member, _ in view.servers):
            self._views_without_leader = 0
        else:
            self._views_without_leader += 1

    def connection_lost(self) -> None:
        """Makes the next view start all timeouts again, since the other replicas may have been cut off too."""
        self._last_sign = None

    def is_alive(self, now_ms: int) -> bool:
        """Whether the leader of the last view is connected, and has not timed out."""
        return self._views_without_leader == 0 and now_ms < self._leader_deadline_ms

    @property
    def has_just_left(self) -> bool:
        """Whether the last view was the first without the leader's connection."""
        return self._views_without_leader == 1

    def all_could_reconnect(self, now_ms: int) -> bool:
        """Whether this replica has been connected for so long that the other live replicas are connected too."""
        return now_ms >= self._reconnect_deadline_ms
