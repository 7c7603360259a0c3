# SPDX-License-Identifier: Apache-2.0
"""Compares the replicas' states, and stops a replica whose state differs from the majority's.

All replicas apply the same log, so their states are equal unless memory is corrupted or our code is not deterministic.
Nothing else would notice such a fault, and the replica could give a lock to two holders.

From time to time the leader logs an `Audit`, which names some *parts* of the state. A part is an object, a session, or
the *head* (the global records). Every replica computes a digest of each part as it is at that slot, and sends this
*report* to all others. A replica that differs from a majority of the members stops serving, and exits. Without a
majority nobody can tell which one is wrong, so the difference is only logged.

A corrupt object that is in use may cause a wrong answer before it is audited. Then only the digest of all answers and
the caller's session differ. That replica stops serving, and the leader starts a *search*: it audits the whole state
quickly and in large pieces, so that the object is named before the replica exits.

A `CorruptionMark` in the replica's directory keeps it from being started again.
"""

from collections import Counter, deque
from collections.abc import Iterable
from typing import Final, NamedTuple

from dthreading._system.advice import command_line
from dthreading.wire.codec import pack, unpack
from replicas.machine.audit import FORM, HEAD, PIECE, AuditCursor, AuditDigester, digests
from replicas.machine.core import Machine
from replicas.machine.log_commands import Audit, codec
from replicas.paxos.consensus import Consensus
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import AuditDigests

# --- When to audit

AUDIT_MS: Final = 10_000
"""How long after an audit the next one is due, if anything was applied since."""

AUDIT_ENTRIES: Final = 4096
"""An audit is also due after this many entries, so a busy group compares more often. An audit costs about a
millisecond, which is then a quarter of a microsecond for each entry.
"""

WEIGHT_PER_MS: Final = 2048
"""The pause after an audit lasts at least its weight divided by this, in milliseconds. One part may be a queue of a
million items, and auditing should take a few percent of a core at most.
"""

WEIGHT_PER_ENTRY: Final = 128
"""After a heavy audit, its weight divided by this number takes the place of `AUDIT_ENTRIES`, if that is more."""

SEARCH_MS: Final = 30_000
"""How long a search for a differing object lasts. Seconds suffice for 100,000 objects."""

SEARCH_STEP_MS: Final = 100
"""The interval between two audits of a search."""

SEARCH_PIECE: Final = 8 * PIECE
"""The amount of state that one audit of a search covers. That is less than ten milliseconds' work."""


class AuditSchedule:
    """Decides when a leader logs an `Audit`, and which parts of the state it covers.

    Audits come after a time or a number of entries. They come less often after one of a high *weight*, which measures
    the size of its parts. Every replica keeps its schedule up to date, since it may come to lead.

    Args:
        paxos: knows who is a member. If its replicas do not speak to each other, there are no audits.
        audit_ms: how long after an audit the next one is due; 0: a leader begins none.

    """

    def __init__(self, paxos: Consensus, audit_ms: int, now_ms: int) -> None:
        self.last_slot = 0
        """The slot from which new entries are counted. `take_due` sets it, and the auditor does at each audit."""
        self._paxos = paxos
        self._audit_ms = audit_ms if paxos.has_peers else 0
        self._cursor = AuditCursor()
        self._next_ms = now_ms + audit_ms
        self._weight = 0  # of the newest audit that was digested
        self._pause_until_ms = 0  # the end of the pause that this weight asks for
        self._search_until_ms = 0
        self._searched: set[int] = set()  # replicas that a search was started for

    def take_due(self, machine: Machine, now_ms: int) -> list[bytes]:
        """Returns the audit that the leader is to propose now, if one is due, and schedules the next."""
        is_searching = now_ms < self._search_until_ms
        if not self._is_due(machine.applied - self.last_slot, now_ms, is_searching=is_searching):
            return []
        self.last_slot = machine.applied
        if is_searching:
            self._next_ms = now_ms + SEARCH_STEP_MS
            piece = SEARCH_PIECE
        else:
            self._next_ms = now_ms + self._audit_ms
            piece = PIECE
        if len(self._paxos.configuration.members) == 1 and not machine.roster.learners:
            return []  # there is nobody to compare with
        return [codec.encode(self._cursor.next(machine, piece))]

    def _is_due(self, new_entries: int, now_ms: int, *, is_searching: bool) -> bool:
        if not self._audit_ms:
            return False
        if not new_entries and not is_searching:
            return False
        if new_entries >= max(AUDIT_ENTRIES, self._weight // WEIGHT_PER_ENTRY):
            return True
        if now_ms < self._next_ms:
            return False
        return is_searching or now_ms >= self._pause_until_ms

    def start_leading(self, now_ms: int) -> None:
        """Starts again from the first part, since it is unknown how far the previous leader had come."""
        self._cursor = AuditCursor()
        if now_ms < self._search_until_ms:
            self._next_ms = now_ms
        else:
            self._next_ms = now_ms + self._audit_ms

    def note_weight(self, weight: int, now_ms: int) -> None:
        """Records the weight of the audit that was just digested."""
        self._weight = weight
        self._pause_until_ms = now_ms + weight // WEIGHT_PER_MS

    def start_search(self, replica: int, now_ms: int) -> None:
        """Starts a search for the object in which `replica` differs, unless there has been one."""
        if replica not in self._searched:
            self._searched.add(replica)
            self._search_until_ms = now_ms + SEARCH_MS
            self._next_ms = min(self._next_ms, now_ms)


# --- When a diverged replica exits

LEAVE_MS: Final = 500
"""How long the replica stays up once the object is named, while its clients move and another takes the lead."""

LAST_DIGESTS_MS: Final = 1_000
"""How long the replica waits for the others' digests, once audits have covered every object."""


class Divergence:
    """Decides when a replica exits whose own state differs from the majority's. `reason` is a sentence for the
    operator.

    The replica stays until an audit has named the object that differs, since that helps the operator, or until no audit
    is likely to.
    """

    def __init__(self, reason: str, now_ms: int) -> None:
        self.reason = reason
        self.exit_ms = now_ms + SEARCH_MS
        """When the replica is to exit. At first, that leaves time for the leader's whole search for the object."""
        self._is_located = False
        self._unaudited: set[int] | None = None
        """The numbers of the objects that no audit has covered since the divergence; None before the first audit."""

    def locate(self, reason: str, now_ms: int) -> None:
        """Ends the search with a more precise reason. Only the first call counts."""
        if not self._is_located:
            self._is_located = True
            self.reason = reason
            self.exit_ms = now_ms + LEAVE_MS

    def note_audited(self, machine: Machine, audit: Audit, now_ms: int) -> None:
        """Records the objects of an audit. After the last object, there is nothing more to find."""
        live = machine.registry.numbers.keys()
        if self._unaudited is None:
            self._unaudited = set(live)
        self._unaudited.intersection_update(live)
        self._unaudited.difference_update(audit.objects)
        if not self._unaudited:
            self.exit_ms = min(self.exit_ms, now_ms + LAST_DIGESTS_MS)


# --- The texts for operators

NAMED_MAX: Final = 3
"""The most parts that one message names."""


def names_of(parts: list[int], digester: AuditDigester) -> str:
    """Lists the first few of these parts of the state by name."""
    # Objects, whose keys are above `HEAD`, come first: the other parts usually differ only because an object does.
    names = [digester.name(part) for part in sorted(parts, key=lambda part: (part <= HEAD, part))]
    text = ", ".join(names[:NAMED_MAX])
    if len(names) > NAMED_MAX:
        text += f" and {len(names) - NAMED_MAX} more"
    return text


def own_divergence_text(replica: int, names: str, slot: int) -> str:
    """The reason that a diverged replica gives for its exit. `names` is from `names_of`."""
    replace = command_line("members replace", replica, "ADDRESS")
    return (
        f"the state of this replica, {replica}, differs from that of the majority in {names}, as it was in slot"
        f" {slot}: its memory or its software is faulty, so it stops; replace it with a new replica on an empty data"
        f" directory (`{replace}`), and test the machine's memory"
    )


def peer_divergence_text(replica: int, names: str, slot: int) -> str:
    """The notice that the other replicas log about a diverged one."""
    replace = command_line("members replace", replica, "ADDRESS")
    return (
        f"the state of replica {replica} differs from that of the majority in {names}, as it was in slot {slot}: it"
        f" stops by itself; replace it with a new replica (`{replace}`)"
    )


def undecided_text(replicas: list[int], member_count: int, parts: list[int], digester: AuditDigester) -> str:
    """The notice about parts that differ among `replicas`, and have no majority."""
    names = names_of(parts, digester)
    return (
        f"the states of {_replicas_text(replicas)} differ in {names}, as it was in slot {digester.slot}, and no"
        f" majority of the {member_count} members says which one is right: they keep running; start the members that"
        " are down, or restart these one after the other, so that each rebuilds its state from its disk"
    )


def _replicas_text(replicas: list[int]) -> str:
    noun = "replicas" if len(replicas) > 1 else "replica"
    return f"{noun} {' and '.join(map(str, replicas))}"


# --- Comparing the reports

SLICE_BYTES: Final = 64 * 1024
"""How many bytes of state are digested in one iteration of the loop: well under a millisecond's work."""

OPEN_MAX: Final = 4
"""The most audits that wait for their digests. Further ones, as when a restart replays its log, are skipped."""

AUDITS_KEPT: Final = 8
"""Reports are kept for so many of the newest audits, for replicas that are a little behind or ahead."""

DIGESTS_TIMEOUT_MS: Final = 5_000
"""How long missing reports are waited for."""


class Findings(NamedTuple):
    """The result of comparing the replicas' reports."""

    wrong: dict[int, list[int]]
    """By replica, the parts in which it differs from a majority of the members."""
    undecided: list[int]
    """Parts that differ and have no majority."""


def compare(members: Iterable[int], reports: dict[int, dict[int, bytes]]) -> Findings:
    """Compares the replicas' digests, part by part.

    Args:
        members: the replicas whose digests count towards a majority.
        reports: by replica and then by part, the digest. A part that a replica lacks is left out.

    """
    voters = tuple(members)
    findings = Findings({}, [])
    for part in sorted({part for report in reports.values() for part in report}):
        by_replica = {replica: report.get(part) for replica, report in reports.items()}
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
    """The reports of one audit that have arrived so far."""

    __slots__ = ("digester", "due_ms", "reports")

    def __init__(self) -> None:
        self.reports: dict[int, bytes | None] = {}
        """The packed digests, by replica. None if they have another format (`FORM`), and so cannot be compared."""
        self.digester: AuditDigester | None = None
        """This replica's own digester, once it has finished. It knows the names of the parts."""
        self.due_ms: int | None = None
        """When to stop waiting for missing reports, if that timer runs."""


class Auditor:
    """Computes this replica's reports, and compares them with those of the others.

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
        """Digests a slice of the oldest open audit, and puts any report, notices and exit reason into `output`."""
        # A diverged replica may exit: it has sent its report earlier, so the others see the divergence too.
        output.exit_reason = self._exit_reason
        if self._open and self._open[0].step(SLICE_BYTES):
            report = self._record_own_digests(self._open.popleft())
            output.send_now += [(other, report) for other in others]
        if self._notices:
            output.notices += self._notices
            self._notices = []
        self.busy = bool(self._open or self._exit_reason)

    def _record_own_digests(self, digester: AuditDigester) -> AuditDigests:
        """Records and returns the report of a finished digester, and starts to wait for the other reports."""
        self.schedule.note_weight(digester.weight, self._now_ms)
        report = AuditDigests(digester.slot, FORM, digester.parts)
        comparison = self._ensure_comparison(digester.slot)
        comparison.digester = digester
        comparison.due_ms = self._now_ms + DIGESTS_TIMEOUT_MS
        self.on_digests(self._paxos.replica, report)
        return report

    def on_digests(self, source: int, report: AuditDigests) -> None:
        """Records the report of a replica, which may be this one."""
        is_too_old = len(self._comparisons) >= AUDITS_KEPT and report.slot < min(self._comparisons)
        if not is_too_old:
            comparison = self._ensure_comparison(report.slot)
            comparison.reports[source] = report.parts if report.form == FORM else None
            self._judge(comparison, final=False)

    def tick(self, now_ms: int) -> None:
        """Has a diverged replica exit when that is due, and judges audits whose missing reports are overdue."""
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
        """Compares the reports so far. Reports replicas that differ, and starts a search if no object is named yet.

        A difference without a majority is reported only once all members' reports are in, or if `final` says that no
        more are awaited.
        """
        digester = comparison.digester
        if digester is None:
            return  # the parts cannot be named until our own report is done
        if len(set(comparison.reports.values())) == 1:
            return  # all agree, so nothing needs unpacking
        reports = {replica: digests(parts) for replica, parts in comparison.reports.items() if parts is not None}
        members = self._paxos.configuration.ids
        findings = compare(members, reports)
        for replica, parts in findings.wrong.items():
            self._on_divergence(replica, parts, digester)
        undecided = tuple(findings.undecided)
        is_complete = final or set(comparison.reports) >= set(members)
        if undecided and is_complete and undecided not in self._reported_parts:
            self._reported_parts.add(undecided)
            self._notice(undecided_text(sorted(reports), len(members), findings.undecided, digester))

    def _on_divergence(self, replica: int, parts: list[int], digester: AuditDigester) -> None:
        """Handles a replica that differs from the majority in these parts."""
        names = names_of(parts, digester)
        # Only objects have keys above HEAD. If this audit covered all objects, a search would find nothing more.
        is_located = max(parts) > HEAD or digester.is_whole
        if not is_located:
            self.schedule.start_search(replica, self._now_ms)
        if replica == self._paxos.replica:
            reason = own_divergence_text(replica, names, digester.slot)
            if self.divergence is None:
                self.divergence = Divergence(reason, self._now_ms)
                self._notice(f"this replica has stopped serving clients: it differs from the majority in {names}")
            if is_located:
                self.divergence.locate(reason, self._now_ms)
        elif is_located and replica not in self._reported:
            self._reported.add(replica)
            self._notice(peer_divergence_text(replica, names, digester.slot))

    def _notice(self, text: str) -> None:
        self._notices.append(text)
        self.busy = True


# --- The mark in the directory

_MARK: Final = b"\x81"
"""The first byte of a mark. Otherwise `formation` begins with a `formation.Phase` on a founding member, or with 0x80 on
a replica that has joined later (`members/known_peers.py`).
"""


class CorruptionMark(NamedTuple):
    """Marks the directory of a replica whose state was found to be wrong, so that it is not started again.

    The mark replaces the `formation` of the directory's identity, and holds the previous value. So it takes one atomic
    write, and a version that does not know the mark cannot mistake the directory for a sound one.
    """

    message: str
    """The audit's finding, as a sentence for the operator."""
    formation: bytes
    """The previous value of the identity's `formation`."""

    def encode(self) -> bytes:
        """Returns the bytes to store as the identity's `formation`."""
        return _MARK + pack(tuple(self))

    @classmethod
    def decode(cls, data: bytes | None) -> CorruptionMark | None:
        """The inverse of `encode`. Returns None if `data` is not a mark."""
        if data is None or not data.startswith(_MARK):
            return None
        return cls(*unpack(data.removeprefix(_MARK)))
