# SPDX-License-Identifier: Apache-2.0
"""Holds a follower's state in phase 2: the entries that it has accepted from its leader, and those that it still
fetches.

`Following` accepts entries and prepares the answers. `CatchUp` keeps track of fetching chosen entries. Neither sends
anything; `core.py` does that.
"""

from itertools import count, repeat

from replicas.paxos.log import Acceptor
from replicas.paxos.messages import Accept, Accepted
from replicas.paxos.values import Ballot, HistoriesDiffer, make_entry


class Following:
    """A follower's state under `ballot`, whose leader proposes from slot `base` on.

    The follower must first *join*: it fetches the chosen entries below `base`. Until then its log may hold values of
    older ballots that were never chosen, which it must neither acknowledge nor take for chosen. Suppose that it has an
    old leader's value in slot 5, and the new leader reports that slot 5 is chosen. The chosen value may be another one,
    so the follower would apply the wrong entry.
    """

    __slots__ = ("_acceptor", "ack_due", "ballot", "base", "beat_due", "commit", "leader", "received")

    def __init__(self, acceptor: Acceptor, ballot: Ballot, leader: int, base: int) -> None:
        self._acceptor = acceptor
        self.ballot = ballot
        self.leader = leader
        self.base = base
        self.received: int | None = None
        """The last slot that was accepted at this ballot without a gap, synced or not. None until it has joined."""
        self.commit = 0  # what this leader says is chosen
        self.ack_due = False
        self.beat_due = 0  # the heartbeat to answer, or 0

    def try_join(self) -> None:
        """Joins, which sets `received`, if all slots below `base` are now known to be chosen."""
        if self.received is None and self._acceptor.log.chosen >= self.base - 1:
            self.received = self._accepted_before()
            self.ack_due = True

    def _accepted_before(self) -> int:
        """Returns the last slot that already counts as accepted at this ballot when the follower joins.

        Chosen slots count, and so do entries that were accepted at this ballot before a restart and are still intact.
        """
        log = self._acceptor.log
        slot = log.chosen
        while slot < log.last and log.get(slot + 1).ballot == self.ballot and slot + 1 not in self._acceptor.doubtful:
            slot += 1
        return slot

    def accept(self, message: Accept) -> None:
        """Accepts the entries that continue our log. An old or short message never truncates it.

        The follower must have joined.
        """
        acceptor = self._acceptor
        received = self.received
        assert received is not None
        if received < acceptor.log.chosen:
            received = self.received = acceptor.log.chosen  # chosen slots count, as in `_accepted_before`
        values = message.values
        overlap = received + 1 - message.first  # how many of its entries we have already
        if overlap < 0:
            return  # earlier entries were lost; our answer to the next heartbeat shows the leader that
        if overlap:
            self._check_overlap(message, min(overlap, len(values)))
        if overlap < len(values):
            # With zip and map, no bytecode runs for each entry.
            fields = zip(count(received + 1), repeat(message.ballot), message.kinds[overlap:], values[overlap:])
            acceptor.write(list(map(make_entry, fields)))
            self.received = message.first + len(values) - 1
            self.ack_due = True

    def _check_overlap(self, message: Accept, overlap: int) -> None:
        """Checks that the first `overlap` values of the message are those in our log, as far as the log has them."""
        log = self._acceptor.log
        for index in range(max(0, log.first - message.first), overlap):
            entry = log.get(message.first + index)
            if entry.value != message.values[index]:
                raise HistoriesDiffer(f"slot {entry.slot} has two values")

    @property
    def upto(self) -> int:
        """The last slot up to which all entries from `base` on are on our disk at this ballot."""
        if self.received is None:
            return min(self._acceptor.log.chosen, self.base - 2)  # below base - 1 means "still fetching"
        return min(self.received, self._acceptor.durable)

    def known_chosen(self) -> int:
        """Returns the last slot that the leader has reported as chosen, and that we have accepted at its ballot."""
        if self.received is None:
            return 0
        return min(self.received, self.commit)

    def take_answer_only(self) -> tuple[Accepted | None, None]:
        """Like `take_answers`, but acknowledges no entry of this ballot. The answer to a later heartbeat will."""
        answer, _ = self.take_answers()
        if answer is not None:
            answer = answer._replace(upto=min(answer.upto, self.base - 1))
        return answer, None

    def take_answers(self) -> tuple[Accepted | None, Accepted | None]:
        """Returns (answer to a heartbeat, acknowledgement), each None unless it is due, and marks both as sent.

        The answer may leave at once. The acknowledgement may leave only after the next sync.
        """
        answer = acknowledgement = None
        received = self.received
        if received is None:
            received = self.upto
        elif self.ack_due:
            acknowledgement = Accepted(self.ballot, received, received, 0)  # 0: it answers no heartbeat
        if self.beat_due:
            answer = Accepted(self.ballot, self.upto, received, self.beat_due)
            if acknowledgement is not None and answer.upto == received:
                acknowledgement = None  # nothing waits for the disk, so one message says it all
        self.ack_due = False
        self.beat_due = 0
        return answer, acknowledgement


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
