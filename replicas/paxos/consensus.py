# SPDX-License-Identifier: Apache-2.0
"""The interface of consensus: its timing, its roles, its output, and the protocol that a replica drives it by.

The *shell* is the caller, which has the clock and does the I/O: the daemon, or the simulator.
"""

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from typing import Protocol

from replicas.paxos.messages import PeerMessage
from replicas.paxos.values import Ballot, Configuration, Entry, Record


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """All spans in milliseconds of the shell's monotonic clock."""

    heartbeat_ms: int = 100
    """A leader sends a heartbeat at least this often. Unanswered messages are resent at the same interval."""
    election_ms: int = 500
    """A leader that was not heard for so long counts as dead. Each replica waits a random one to two times as long."""
    disk_ms: int = 1500
    """A disk that has kept a write waiting for so long hangs. Its replica does not stand for election. A leader hands
    over, but waits longer if its followers are slow too.
    """


class Role(IntEnum):
    """What a replica is at this moment."""

    LEARNER = 0
    """In no configuration that it knows of: it learns what is chosen and never stands for election."""
    FOLLOWER = 1
    CANDIDATE = 2
    LEADER = 3


@dataclass(slots=True, init=False)
class Output:
    """What must happen next; the order of the fields is the contract.

    `send_now` may leave at once. `send_after_sync` may leave only when `persist`, and the `persist` of every earlier
    output, is on disk; then the shell calls `synced(batch)`. `chosen` is contiguous, in order, each entry exactly once
    in the life of this object: to be applied soon, in this order.
    """

    persist: list[Record]
    batch: int
    """The number of the batch in `persist`, counted from 1; or 0 if there is nothing to persist."""
    send_now: list[tuple[int, PeerMessage]]
    """(receiver's id, message), as in `send_after_sync`."""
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
    """What orders a replica's log: `Paxos` or `DatabaseLog`. The attributes and methods are documented in `Paxos`."""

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
