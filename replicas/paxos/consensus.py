# SPDX-License-Identifier: Apache-2.0
"""Defines the interface of consensus: its timing, its roles, its output, and the methods that a replica calls.

Consensus puts all commands into one order, on which the replicas agree. `Paxos` does that among the replicas, and
`DatabaseLog` through a database. Neither does I/O. The *shell* is the caller, which has the clock and does the I/O: the
daemon, or the simulator.
"""

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from typing import Protocol

from replicas.paxos.messages import PeerMessage
from replicas.paxos.values import Ballot, Configuration, Entry, Record


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The timeouts of consensus, in milliseconds of the shell's monotonic clock."""

    heartbeat_ms: int = 100
    """A leader sends a heartbeat at least this often. Unanswered messages are resent at the same interval."""
    election_ms: int = 500
    """A leader that was not heard for so long counts as dead. Each replica waits a random one to two times as long."""
    disk_ms: int = 1500
    """A disk that has kept a write waiting for so long hangs. Its replica does not stand for election. A leader hands
    over, but waits longer if its followers are slow too.
    """


class Role(IntEnum):
    """The role that a replica has at this moment."""

    LEARNER = 0
    """The replica is in no configuration that it knows of. It learns what is chosen, and never stands for election."""
    FOLLOWER = 1
    CANDIDATE = 2
    LEADER = 3


@dataclass(slots=True, init=False)
class Output:
    """The shell's next actions, in the order of the fields.

    The shell may send `send_now` at once. It may send `send_after_sync` only when `persist` is on disk, and the
    `persist` of every earlier output too. It then calls `synced(batch)`. Otherwise a peer could count on a promise or
    an entry that a power cut takes back.

    `chosen` has the entries to apply soon, in order and without a gap. Consensus hands out each entry exactly once.
    """

    persist: list[Record]
    batch: int
    """The number of the batch in `persist`, counted from 1; or 0 if there is nothing to persist."""
    send_now: list[tuple[int, PeerMessage]]
    """Pairs of the receiver's id and a message. `send_after_sync` has the same form."""
    send_after_sync: list[tuple[int, PeerMessage]]
    chosen: list[Entry]
    confirmed: list[object]
    """Tokens that were passed to `confirm`, and after which a quorum has confirmed that this replica leads."""
    failed: list[object]
    """Tokens that were passed to `confirm`, and will never be confirmed, since this replica has stopped leading."""
    fetch_snapshot_from: int | None
    """A peer that has the entries which this replica needs only in its snapshot. The shell is to fetch and store that
    snapshot, and call `installed`. The request is repeated at every heartbeat until then, so the shell need not retry.
    """

    def __init__(self) -> None:
        # Written out because default factories cost three times as much.
        self.persist = []
        self.batch = 0
        self.send_now = []
        self.send_after_sync = []
        self.chosen = []
        self.confirmed = []
        self.failed = []
        self.fetch_snapshot_from = None

    @property
    def is_empty(self) -> bool:
        """Whether nothing must happen."""
        return not (
            self.send_now
            or self.chosen
            or self.persist
            or self.send_after_sync
            or self.confirmed
            or self.failed
            or self.fetch_snapshot_from is not None
        )


class Consensus(Protocol):
    """The interface that `Paxos` and `DatabaseLog` implement. The attributes and methods are documented in `Paxos`."""

    has_peers: bool
    """Whether replicas speak to each other. Where they don't, the leader alone serves clients."""
    replica: int
    configuration: Configuration
    guides: tuple[int, ...]
    idle_until_ms: int
    is_log_full: bool
    window_bytes_max: int

    # --- state

    @property
    def role(self) -> Role: ...
    @property
    def leader(self) -> int | None: ...
    @property
    def leads(self) -> bool: ...
    @property
    def ready(self) -> bool: ...
    @property
    def follows(self) -> bool: ...
    @property
    def ballot(self) -> Ballot: ...
    @property
    def promised(self) -> Ballot: ...
    @property
    def chosen(self) -> int: ...
    @property
    def chain(self) -> int: ...
    @property
    def known_chosen(self) -> int: ...
    @property
    def leader_commit(self) -> int: ...
    @property
    def last_proposed(self) -> int: ...
    @property
    def changing(self) -> bool: ...
    def entries_after(self, slot: int) -> list[Entry]: ...
    def present(self) -> frozenset[int]: ...
    def silent(self) -> frozenset[int]: ...
    def behind(self) -> dict[int, int]: ...

    # --- input

    def step(self, source: int, message: PeerMessage) -> None: ...
    def tick(self, now_ms: int) -> None: ...
    def set_time(self, now_ms: int) -> None: ...
    def synced(self, batch: int) -> None: ...
    def propose_all(self, values: deque[bytes]) -> int | None: ...
    def reconfigure(self, configuration: Configuration) -> int | None: ...
    def confirm(self, token: object) -> bool: ...
    def inform(self, replica: int) -> None: ...
    def hand_over(self, target: int | None = None) -> None: ...
    def compact(self, slot: int, chain: int) -> None: ...
    def installed(self, slot: int, configuration: Configuration, chain: int, promised: Ballot) -> None: ...
    def note_ballot_in_force(self, ballot: Ballot) -> None: ...

    # --- output

    @property
    def wake_ms(self) -> int: ...
    @property
    def due(self) -> bool: ...
    def take(self) -> Output: ...
    def take_chosen(self) -> list[Entry]: ...
