# SPDX-License-Identifier: Apache-2.0
"""Defines the messages of Paxos. The docstring of each class says who sends it, and when.

`core.py` explains the algorithm.

The connection establishes that a message comes from a member of the group, in its present incarnation.

A replica's *floor* is the slot up to which it knows all entries to be chosen. A *page* is as many entries as fit into
one message.
"""

from typing import Final, NamedTuple

from replicas.paxos.values import Ballot, Entry


class PreVote(NamedTuple):
    """A replica that hears no leader, to all members: would you promise this ballot? Changes nothing anywhere."""

    ballot: Ballot


class PreVoteGranted(NamedTuple):
    """A member to a candidate: it would promise `ballot`.

    `chosen` is the member's floor. A candidate that is below it catches up before it sends `Prepare`.
    """

    ballot: Ballot
    chosen: int


class Prepare(NamedTuple):
    """Phase 1a, a candidate to all members. Sent again with a higher `from_slot` for each further page.

    `transfer`: the leader itself asked for this, so a live leader is no reason to refuse it.
    """

    ballot: Ballot
    from_slot: int
    transfer: bool


class Promise(NamedTuple):
    """Phase 1b, an acceptor to a candidate: one page of the entries that it has accepted, from `from_slot` on."""

    ballot: Ballot
    from_slot: int
    entries: tuple[Entry, ...]
    chosen: int
    """The acceptor's floor. Entries up to it are left out."""
    unknown: tuple[int, ...]
    """One page of the slots that the acceptor's disk may have lost. The promise does not count for these slots."""
    next_slot: int
    """The first slot of the next page, or 0 on the last page. The promise counts only once the last page has arrived.
    """


class Accept(NamedTuple):
    """Phase 2a, the leader of `ballot` to a member: accept `values` in the slots from `first` on. There may be none."""

    ballot: Ballot
    base: int
    """The first slot that the leader has proposed under this ballot. All slots below it were chosen before."""
    first: int
    kinds: bytes
    """One byte for each value: its `EntryKind`."""
    values: tuple[bytes, ...]
    commit: int
    """The leader's floor."""
    chain: int
    """The leader's hash chain at `commit`."""
    heartbeat: int
    """The number of a heartbeat, which is to be answered without waiting for the disk; or 0."""


class Accepted(NamedTuple):
    """Phase 2b, a follower to its leader: how far it has accepted at `ballot`, without a gap.

    `upto` and `received` are below `Accept.base - 1` while the follower still fetches the slots before that base.
    """

    ballot: Ballot
    upto: int
    """The last slot that is on the follower's disk."""
    received: int
    """The last slot that is in its memory. With it, the leader can tell lost messages from a slow disk."""
    heartbeat: int
    """The number of the heartbeat that this answers, or 0."""


class Refuse(NamedTuple):
    """Rejects an Accept, Prepare or PreVote, because `promised` is higher or another leader is live.

    `chosen` is the sender's floor.
    """

    promised: Ballot
    chosen: int


class Fetch(NamedTuple):
    """A replica that lags, to one that may be ahead: send me the chosen entries from this slot on."""

    from_slot: int


class Chosen(NamedTuple):
    """The answer to `Fetch`: a page of chosen entries from `first` on, encoded as in `Accept`.

    `chosen` is the sender's floor. Every entry was chosen under a ballot of at most `promised`. The receiver promises
    that ballot: it will count these slots as accepted, which must not be reported to a leader with a lower ballot.
    """

    first: int
    kinds: bytes
    values: tuple[bytes, ...]
    chosen: int
    promised: Ballot


class Truncated(NamedTuple):
    """The receiver needs the sender's snapshot, since the sender's log only begins at `first_kept`.

    It answers a `Fetch`. A leader also sends it to a follower that has fallen so far behind.
    """

    first_kept: int


class TakeOver(NamedTuple):
    """The leader of `ballot` to the member that shall lead next: stand for election now, without a pre-vote."""

    ballot: Ballot


type PeerMessage = (
    PreVote | PreVoteGranted | Prepare | Promise | Accept | Accepted | Refuse | Fetch | Chosen | Truncated | TakeOver
)

MESSAGES: Final[dict[int, type[PeerMessage]]] = {
    1: PreVote,
    2: PreVoteGranted,
    3: Prepare,
    4: Promise,
    5: Accept,
    6: Accepted,
    7: Refuse,
    8: Fetch,
    9: Chosen,
    10: Truncated,
    11: TakeOver,
}
"""Classes by their tags on the wire. Tags 1 to 19 are for consensus; the others are in replica/peer_messages.py."""
