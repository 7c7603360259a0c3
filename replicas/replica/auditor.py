# SPDX-License-Identifier: Apache-2.0
"""Detects a replica whose state has diverged: digests of the state at one slot are compared, and a majority decides.

All replicas apply the same log, so their states are equal unless memory is corrupted or our code is not deterministic.
From time to time the leader logs an `Audit`. Every replica digests the parts that it names, as they are at that slot,
and sends this *account* to all others. A replica that differs from a majority of the members takes no further part.
Without a majority nobody can tell which is wrong, and that is logged.

A corrupt object that is in use may cause a wrong answer before it is audited. Then only the digest of all answers and
the caller's session differ. That replica stops serving, and the leader *hunts*: it audits the whole state in large
pieces, so that the object is named before the replica exits.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from replicas.machine.audit import FORM, HEAD, PIECE, AuditCursor, AuditDigester, digests
from replicas.machine.core import Machine
from replicas.machine.log_commands import Audit, codec
from replicas.paxos.consensus import Consensus
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import AuditDigests

__all__ = ["AUDIT_MS", "Auditor", "Findings", "compare"]

AUDIT_MS: Final = 10_000
"""How long after an audit the next one is due, if anything was applied since."""

AUDIT_ENTRIES: Final = 4096
"""After so many entries it is due sooner: a busy leader compares more often. A piece costs about a millisecond, so that
is a quarter of a microsecond an entry.
"""

WEIGHT_PER_MS: Final = 2048
"""One part may be a queue of a million items. So the pause after an audit grows with its weight, by a millisecond for
each so much: auditing then takes a few percent of a core at most.
"""

WEIGHT_PER_ENTRY: Final = 128
"""Likewise, the number of entries that make the next audit due sooner grows by one for each so much."""

SLICE_BYTES: Final = 64 * 1024
"""How much of the images is digested in one iteration of the loop: well under a millisecond."""

OPEN_MAX: Final = 4
"""The most audits that wait for their digests. Further ones, as when a restart replays its log, are skipped."""

KEPT: Final = 8
"""Accounts are kept for so many of the newest audits, for replicas that are a little behind or ahead."""

PATIENCE_MS: Final = 5_000
"""How long missing accounts are waited for."""

LEAVE_MS: Final = 500
"""How long a diverged replica stays up, while its clients move and another takes the lead."""

HUNT_MS: Final = 30_000
"""How long a diverged replica waits for the object to be found; seconds suffice for 100,000."""

HUNT_STEP_MS: Final = 100
"""The interval between two audits of a hunt."""

ACCOUNTS_MS: Final = 1_000
"""Once every object was audited, the others' accounts are waited for so long."""

HUNT_PIECE: Final = 8 * PIECE
"""What one audit of a hunt covers: less than ten milliseconds' work."""

NAMED_MAX: Final = 3
"""So many parts are named in one sentence."""


class Findings(NamedTuple):
    """What a comparison shows."""

    wrong: dict[int, list[int]]
    """By replica, the parts in which it differs from a majority of the members."""
    undecided: list[int]
    """Parts that differ and have no majority."""


def compare(members: Iterable[int], accounts: dict[int, dict[int, bytes]]) -> Findings:
    """Compares, part by part.

    Args:
        members: who has a vote in it.
        accounts: by replica its digests, or nothing where it lacks the part.

    """
    voters = tuple(members)
    findings = Findings({}, [])
    for part in sorted({part for account in accounts.values() for part in account}):
        found = {replica: account.get(part) for replica, account in accounts.items()}
        if len(set(found.values())) == 1:
            continue
        ((most, votes),) = Counter(found[voter] for voter in voters if voter in found).most_common(1) or ((None, 0),)
        if votes <= len(voters) // 2:
            findings.undecided.append(part)
            continue
        for replica, digest in found.items():
            if digest != most:
                findings.wrong.setdefault(replica, []).append(part)
    return findings


class _Slot:
    """All that is known of one audit."""

    __slots__ = ("accounts", "due_ms", "inventory")

    def __init__(self) -> None:
        self.accounts: dict[int, bytes | None] = {}
        """By replica; None for an account of another `FORM`."""
        self.inventory: AuditDigester | None = None
        self.due_ms = 0


class Auditor:
    """One replica's audits.

    Args:
        paxos: knows who is a member, and who leads.
        audit_ms: how long after an audit the next one is due; 0: a leader begins none.

    """

    def __init__(self, paxos: Consensus, audit_ms: int, now_ms: int) -> None:
        self.doubted = False
        """Whether this replica's state is known to be wrong: it must serve nobody."""
        self._pending_outcome = ""  # the outcome from `_end_ms` on
        self._is_found = False  # whether that names an object
        self._end_ms = 0
        self._unseen: dict[int, None] | None = None  # objects not audited since it is doubted
        self._hunt_until_ms = 0
        self.busy = False
        """Whether `work` may have anything to do."""
        self._outcome = ""
        self._notices: list[str] = []
        self._now_ms = now_ms
        self._paxos = paxos
        self._audit_ms = audit_ms if paxos.has_peers else 0
        self._round = AuditCursor()
        self._next_ms = now_ms + audit_ms
        self._last = 0  # the slot of the newest audit
        self._weight = 0  # of the newest audit that was digested
        self._rest_until_ms = 0  # the end of the pause that this weight asks for
        self._open: deque[AuditDigester] = deque()
        self._slots: dict[int, _Slot] = {}
        self._reported: set[int] = set()  # replicas that a notice has named
        self._hunted: set[int] = set()  # replicas that a hunt was started for
        self._reported_parts: set[tuple[int, ...]] = set()  # undecided parts that a notice has named

    # --- as the leader

    def due(self, machine: Machine, now_ms: int) -> list[bytes]:
        """The audit that this leader is to propose now, if one is due."""
        since = machine.applied - self._last
        hunts = now_ms < self._hunt_until_ms
        is_time = now_ms >= self._next_ms and (hunts or now_ms >= self._rest_until_ms)
        is_time = is_time or since >= max(AUDIT_ENTRIES, self._weight // WEIGHT_PER_ENTRY)
        if not self._audit_ms or self._open or not (since or hunts) or not is_time:
            return []
        self._next_ms = now_ms + (HUNT_STEP_MS if hunts else self._audit_ms)
        self._last = machine.applied
        alone = len(self._paxos.configuration.members) == 1 and not machine.roster.learners
        return [] if alone else [codec.encode(self._round.next(machine, HUNT_PIECE if hunts else PIECE))]

    def start_leading(self, now_ms: int) -> None:
        """Starts a new round: how far the previous leader had come is unknown."""
        self._round = AuditCursor()
        self._next_ms = now_ms if now_ms < self._hunt_until_ms else now_ms + self._audit_ms

    # --- on every replica

    def begin(self, machine: Machine, audit: Audit) -> None:
        """The machine has just applied this."""
        self._last = machine.applied
        if self.doubted:
            self._note_seen(machine, audit)
        if len(self._open) < OPEN_MAX:
            self._open.append(AuditDigester(machine, audit))
            self.busy = True

    def _note_seen(self, machine: Machine, audit: Audit) -> None:
        """Tracks the objects audited since this replica is doubted. When all were, the hunt can find no more."""
        unseen = machine.registry.numbers if self._unseen is None else self._unseen
        seen = frozenset(audit.objects)
        self._unseen = {number: None for number in unseen if number in machine.registry.numbers and number not in seen}
        if not self._unseen:
            self._end_ms = min(self._end_ms, self._now_ms + ACCOUNTS_MS)

    def work(self, output: ReplicaOutput, others: Iterable[int]) -> None:
        """Digests a slice, if an audit is open. A finished account is sent to all others."""
        output.outcome = self._outcome  # the account behind it has been sent, so the others know as well
        if self._open and self._open[0].step(SLICE_BYTES):
            inventory = self._open.popleft()
            self._weight = inventory.weight
            self._rest_until_ms = self._now_ms + inventory.weight // WEIGHT_PER_MS
            account = AuditDigests(inventory.slot, FORM, inventory.parts)
            slot = self._slot(inventory.slot)
            slot.inventory, slot.due_ms = inventory, self._now_ms + PATIENCE_MS
            self.heard(self._paxos.replica, account)
            output.send_now += [(other, account) for other in others]
        if self._notices:
            output.notices += self._notices
            self._notices = []
        self.busy = bool(self._open or self._outcome)

    def heard(self, source: int, account: AuditDigests) -> None:
        """Records the account of a replica, which may be this one."""
        if account.slot in self._slots or len(self._slots) < KEPT or account.slot > min(self._slots):
            slot = self._slot(account.slot)
            slot.accounts[source] = account.parts if account.form == FORM else None
            self._judge(slot, final=False)

    def tick(self, now_ms: int) -> None:
        """Gives the outcome when it is due, and judges audits whose missing accounts are overdue."""
        self._now_ms = now_ms
        if self.doubted and now_ms >= self._end_ms:
            self._outcome, self.busy = self._pending_outcome, True
        for slot in self._slots.values():
            if slot.due_ms and now_ms >= slot.due_ms:
                slot.due_ms = 0
                self._judge(slot, final=True)

    def restart(self) -> None:
        """The state was replaced by a snapshot's."""
        self._open.clear()

    def _slot(self, number: int) -> _Slot:
        slot = self._slots.setdefault(number, _Slot())
        while len(self._slots) > KEPT:
            del self._slots[min(self._slots)]
        return slot

    # --- who is wrong

    def _judge(self, slot: _Slot, *, final: bool) -> None:
        inventory, own = slot.inventory, self._paxos.replica
        if inventory is None or len(set(slot.accounts.values())) == 1:
            return
        accounts = {replica: digests(parts) for replica, parts in slot.accounts.items() if parts is not None}
        members = self._paxos.configuration.ids
        findings = compare(members, accounts)
        for replica, parts in findings.wrong.items():
            is_found = max(parts) > HEAD or inventory.is_whole
            if not is_found and replica not in self._hunted:
                self._hunted.add(replica)
                self._hunt_until_ms = self._now_ms + HUNT_MS
                self._next_ms = min(self._next_ms, self._now_ms)
            if replica == own:
                self._on_own_divergence(_named(parts, inventory), inventory.slot, is_found=is_found)
            elif is_found and replica not in self._reported:
                self._reported.add(replica)
                self._notice(_of_another(replica, _named(parts, inventory), inventory.slot))
        doubted = tuple(findings.undecided)
        if doubted and doubted not in self._reported_parts and (final or set(slot.accounts) >= set(members)):
            self._reported_parts.add(doubted)
            self._notice(_undecided(sorted(accounts), len(members), findings.undecided, inventory))

    def _notice(self, text: str) -> None:
        self._notices.append(text)
        self.busy = True

    def _on_own_divergence(self, names: str, slot: int, *, is_found: bool) -> None:
        """Our state has diverged: stop serving, and exit once the object is found or the hunt times out."""
        if not self.doubted:
            self.doubted = True
            self._end_ms = self._now_ms + HUNT_MS
            self._notice(f"this replica serves nobody any more: it differs from the majority in {names}")
        if is_found and not self._is_found:
            self._is_found = True
            self._end_ms = self._now_ms + LEAVE_MS
        elif self._pending_outcome:
            return
        self._pending_outcome = _of_this(self._paxos.replica, names, slot)


def _named(parts: list[int], inventory: AuditDigester) -> str:
    # Named parts come first: the head usually differs only because another part does.
    names = [inventory.name(part) for part in sorted(parts, key=lambda part: (part <= 0, part))]
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more


def _replicas(replicas: list[int]) -> str:
    return f"replica{'s' if len(replicas) > 1 else ''} {' and '.join(map(str, replicas))}"


def _of_this(replica: int, names: str, slot: int) -> str:
    return (
        f"the state of this replica, {replica}, differs from that of the majority in {names}, as it was in slot {slot}:"
        " its memory has gone bad, or its program, so it takes no further part; let a learner on an empty data"
        f" directory take its place (dthreading members replace {replica} ADDRESS), and test the machine's memory"
    )


def _of_another(replica: int, names: str, slot: int) -> str:
    return (
        f"the state of replica {replica} differs from that of the majority in {names}, as it was in slot {slot}: it"
        f" stops by itself; let a learner take its place (dthreading members replace {replica} ADDRESS)"
    )


def _undecided(replicas: list[int], members: int, parts: list[int], inventory: AuditDigester) -> str:
    return (
        f"the states of {_replicas(replicas)} differ in {_named(parts, inventory)}, as it was in slot {inventory.slot},"
        f" and no majority of the {members} members says which one is right: they go on; start the members that are"
        " down, or restart these one after the other, so that each makes its state anew from its disk"
    )
