# SPDX-License-Identifier: Apache-2.0
"""Detects a replica whose state has diverged: digests of the state at one slot are compared, and a majority decides.

All replicas apply the same log, so their states are equal unless memory is corrupted or our code is not deterministic.
From time to time the leader logs an `Audit`. Every replica digests the parts that it names, as they are at that slot,
and sends this *account* to all others. A replica that differs from a majority of the members takes no further part.
Without a majority nobody can tell which is wrong, and that is logged.

A corrupt object that is in use may cause a wrong answer before it is audited. Then only the digest of all answers and
the caller's session differ. That replica stops serving, and the leader *hunts*: it audits the whole state in large
pieces, so that the object is named before the replica exits.

A *part* is an object, a session, or the *head* (the global records).
"""

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from replicas.machine.audit import FORM, HEAD, AuditDigester, digests
from replicas.machine.core import Machine
from replicas.machine.log_commands import Audit
from replicas.paxos.consensus import Consensus
from replicas.replica.audits.divergence import Divergence
from replicas.replica.audits.schedule import AuditSchedule
from replicas.replica.audits.texts import names_of, own_divergence_text, peer_divergence_text, undecided_text
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import AuditDigests

__all__ = ["Auditor", "Findings", "compare"]

SLICE_BYTES: Final = 64 * 1024
"""How many bytes of state are digested in one iteration of the loop: well under a millisecond's work."""

OPEN_MAX: Final = 4
"""The most audits that wait for their digests. Further ones, as when a restart replays its log, are skipped."""

AUDITS_KEPT: Final = 8
"""Accounts are kept for so many of the newest audits, for replicas that are a little behind or ahead."""

ACCOUNT_TIMEOUT_MS: Final = 5_000
"""How long missing accounts are waited for."""


class Findings(NamedTuple):
    """What a comparison shows."""

    wrong: dict[int, list[int]]
    """By replica, the parts in which it differs from a majority of the members."""
    undecided: list[int]
    """Parts that differ and have no majority."""


def compare(members: Iterable[int], accounts: dict[int, dict[int, bytes]]) -> Findings:
    """Compares the replicas' digests, part by part.

    Args:
        members: the replicas whose digests count towards a majority.
        accounts: by replica and then by part, the digest. A part that a replica lacks is left out.

    """
    voters = tuple(members)
    findings = Findings({}, [])
    for part in sorted({part for account in accounts.values() for part in account}):
        by_replica = {replica: account.get(part) for replica, account in accounts.items()}
        if len(set(by_replica.values())) == 1:
            continue
        votes = Counter(by_replica[voter] for voter in voters if voter in by_replica)
        majority = [digest for digest, count in votes.items() if count > len(voters) // 2]  # at most one
        if not majority:
            findings.undecided.append(part)
            continue
        for replica, digest in by_replica.items():
            if digest not in majority:
                findings.wrong.setdefault(replica, []).append(part)
    return findings


class _Comparison:
    """The accounts of one audit that have arrived so far."""

    __slots__ = ("accounts", "digester", "due_ms")

    def __init__(self) -> None:
        self.accounts: dict[int, bytes | None] = {}
        """The packed digests, by replica. None if they have another format (`FORM`), and so cannot be compared."""
        self.digester: AuditDigester | None = None
        """This replica's own digester, once it has finished. It knows the names of the parts."""
        self.due_ms: int | None = None
        """When to stop waiting for missing accounts, if that timer runs."""


class Auditor:
    """One replica's audits.

    Args:
        paxos: knows who is a member, and who leads.
        audit_ms: how long after an audit the next one is due; 0: a leader begins none.

    """

    def __init__(self, paxos: Consensus, audit_ms: int, now_ms: int) -> None:
        self.schedule = AuditSchedule(paxos, audit_ms, now_ms)
        self.divergence: Divergence | None = None
        """Set once this replica's state is known to be wrong: it must serve nobody."""
        self.busy = False
        """Whether `work` may have anything to do."""
        self._paxos = paxos
        self._now_ms = now_ms
        self._exit_reason = ""  # see `ReplicaOutput.exit_reason`
        self._notices: list[str] = []
        self._open: deque[AuditDigester] = deque()  # the audits that are still being digested
        self._comparisons: dict[int, _Comparison] = {}  # by the audit's slot
        self._reported: set[int] = set()  # replicas that a notice has named
        self._reported_parts: set[tuple[int, ...]] = set()  # undecided parts that a notice has named

    def take_due(self, machine: Machine, now_ms: int) -> list[bytes]:
        """Returns the audit that this leader is to propose now, if one is due and the last one is digested."""
        if self._open:
            return []
        return self.schedule.take_due(machine, now_ms)

    def begin(self, machine: Machine, audit: Audit) -> None:
        """Starts digesting the parts named by `audit`, which the machine has just applied."""
        self.schedule.last_slot = machine.applied
        if self.divergence is not None:
            self.divergence.note_audited(machine, audit, self._now_ms)
        if len(self._open) < OPEN_MAX:
            self._open.append(AuditDigester(machine, audit))
            self.busy = True

    def work(self, output: ReplicaOutput, others: Iterable[int]) -> None:
        """Digests a slice of the oldest open audit, and puts any account, notices and exit reason into `output`."""
        # A diverged replica may exit: it has sent its account earlier, so the others see the divergence too.
        output.exit_reason = self._exit_reason
        if self._open and self._open[0].step(SLICE_BYTES):
            account = self._record_own_account(self._open.popleft())
            output.send_now += [(other, account) for other in others]
        if self._notices:
            output.notices += self._notices
            self._notices = []
        self.busy = bool(self._open or self._exit_reason)

    def _record_own_account(self, digester: AuditDigester) -> AuditDigests:
        """Records and returns the account of a finished digester, and starts to wait for the other accounts."""
        self.schedule.note_weight(digester.weight, self._now_ms)
        account = AuditDigests(digester.slot, FORM, digester.parts)
        comparison = self._ensure_comparison(digester.slot)
        comparison.digester = digester
        comparison.due_ms = self._now_ms + ACCOUNT_TIMEOUT_MS
        self.on_account(self._paxos.replica, account)
        return account

    def on_account(self, source: int, account: AuditDigests) -> None:
        """Records the account of a replica, which may be this one."""
        is_too_old = len(self._comparisons) >= AUDITS_KEPT and account.slot < min(self._comparisons)
        if not is_too_old:
            comparison = self._ensure_comparison(account.slot)
            comparison.accounts[source] = account.parts if account.form == FORM else None
            self._judge(comparison, final=False)

    def tick(self, now_ms: int) -> None:
        """Has a diverged replica exit when that is due, and judges audits whose missing accounts are overdue."""
        self._now_ms = now_ms
        if self.divergence is not None and now_ms >= self.divergence.exit_ms:
            self._exit_reason = self.divergence.reason
            self.busy = True
        for comparison in self._comparisons.values():
            if comparison.due_ms is not None and now_ms >= comparison.due_ms:
                comparison.due_ms = None
                self._judge(comparison, final=True)

    def restart(self) -> None:
        """Abandons the open audits, since a snapshot has replaced the state."""
        self._open.clear()

    def _ensure_comparison(self, slot: int) -> _Comparison:
        """Returns the comparison for the audit at `slot`. A new one displaces the oldest beyond `AUDITS_KEPT`."""
        comparison = self._comparisons.setdefault(slot, _Comparison())
        while len(self._comparisons) > AUDITS_KEPT:
            del self._comparisons[min(self._comparisons)]
        return comparison

    # --- who is wrong

    def _judge(self, comparison: _Comparison, *, final: bool) -> None:
        """Compares the accounts so far. Reports replicas that differ, and starts a hunt if no object is named yet.

        A difference without a majority is reported only once all members' accounts are in, or if `final` says that no
        more are awaited.
        """
        digester = comparison.digester
        if digester is None:
            return  # the parts cannot be named until our own account is done
        if len(set(comparison.accounts.values())) == 1:
            return  # all agree, so nothing needs unpacking
        accounts = {replica: digests(parts) for replica, parts in comparison.accounts.items() if parts is not None}
        members = self._paxos.configuration.ids
        findings = compare(members, accounts)
        for replica, parts in findings.wrong.items():
            self._on_divergence(replica, parts, digester)
        undecided = tuple(findings.undecided)
        is_complete = final or set(comparison.accounts) >= set(members)
        if undecided and is_complete and undecided not in self._reported_parts:
            self._reported_parts.add(undecided)
            self._notice(undecided_text(sorted(accounts), len(members), findings.undecided, digester))

    def _on_divergence(self, replica: int, parts: list[int], digester: AuditDigester) -> None:
        """Handles a replica that differs from the majority in these parts."""
        names = names_of(parts, digester)
        # Only objects have keys above HEAD. If this audit covered all objects, a hunt would find nothing more.
        is_located = max(parts) > HEAD or digester.is_whole
        if not is_located:
            self.schedule.start_hunt(replica, self._now_ms)
        if replica == self._paxos.replica:
            reason = own_divergence_text(replica, names, digester.slot)
            if self.divergence is None:
                self.divergence = Divergence(reason, self._now_ms)
                self._notice(f"this replica serves nobody any more: it differs from the majority in {names}")
            if is_located:
                self.divergence.locate(reason, self._now_ms)
        elif is_located and replica not in self._reported:
            self._reported.add(replica)
            self._notice(peer_divergence_text(replica, names, digester.slot))

    def _notice(self, text: str) -> None:
        self._notices.append(text)
        self.busy = True
