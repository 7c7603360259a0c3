# SPDX-License-Identifier: Apache-2.0
"""The acceptor's durable position matches its synced batches, in whatever order the slots were written.

A new leader rewrites slots that an older pending batch also holds, and several batches can be pending before the
first is synced. The acceptor tracks this with one number; the test compares it with a model of every record.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replicas.paxos.log import Acceptor
from replicas.paxos.values import NO_BALLOT, Ballot, ChosenTo, Durable, Entry, EntryKind, Promised
from tests.histories import histories
from tests.replicas.paxos.harness import entry

STEPS = histories(
    st.tuples(st.sampled_from([*["write"] * 3, "promise", "seal", "sync", "chosen", "install"]), st.integers(0, 5)), 60
)


class Disk:
    """The batches of one acceptor, record by record."""

    def __init__(self) -> None:
        self.acceptor = Acceptor(Durable())
        self.batches: list[tuple[int, dict[int, Entry], Ballot]] = []
        """For each batch: its number, its entries, and the highest promise so far."""
        self.written: dict[int, Entry] = {}
        """Entries that are written but not sealed yet."""
        self.synced = 0

    def write(self, back: int) -> None:
        """Accepts a new value in a slot up to `back` slots before the end of the log."""
        log = self.acceptor.log
        slot = max(log.chosen + 1, log.last + 1 - back)
        if self.acceptor.promised == NO_BALLOT:
            self.acceptor.promise(Ballot(1, 1))
        ballot = self.acceptor.promised
        entry = Entry(slot, ballot, int(EntryKind.COMMAND), b"%d" % ballot.round)
        self.acceptor.write([entry])
        self.written[slot] = entry

    def seal(self) -> None:
        """Seals the pending records into a batch."""
        records, number = self.acceptor.seal(0)
        told = {record.slot: record for record in records if isinstance(record, Entry)}
        assert told == self.written, "each record is handed out, once"
        assert bool(number) == bool(records)
        promises = [record.ballot for record in records if isinstance(record, Promised)]
        before = self.batches[-1][2] if self.batches else NO_BALLOT
        if number:
            self.batches.append((number, told, max([before, *promises])))
        self.written = {}

    def sync(self, count: int) -> None:
        """The next batches reach the disk."""
        self.synced = min(len(self.batches), self.synced + count)
        if self.synced:
            self.acceptor.synced(self.batches[self.synced - 1][0])

    def install(self, above: int) -> None:
        """Installs a peer's snapshot. Pending batches stay pending, and their entries above the snapshot are kept."""
        self.acceptor.restart(self.acceptor.log.chosen + 1 + above, 0)

    def check(self) -> None:
        """Compares the durable slot and promise with the synced records."""
        on_disk: dict[int, Entry] = {}
        promised = NO_BALLOT
        for _, entries, ballot in self.batches[: self.synced]:
            on_disk.update(entries)
            promised = ballot
        log = self.acceptor.log
        for slot in range(log.first, self.acceptor.durable + 1):
            assert on_disk.get(slot) == log.get(slot), f"slot {slot} counts as durable"
        assert self.acceptor.promised_durably == promised
        everything = self.synced == len(self.batches) and not self.written
        assert not everything or self.acceptor.durable == log.last, "what is on the disk counts"
        assert not self.acceptor.idle or self.synced == len(self.batches)


@pytest.mark.slow
@settings(derandomize=True, database=None, max_examples=300, deadline=None)
@given(STEPS)
def test_durable_slot_matches_synced_records(steps: list[tuple[str, int]]) -> None:
    """A higher slot would count entries that a crash loses, and a lower one would stall the log."""
    disk = Disk()
    for what, number in steps:
        match what:
            case "write":
                disk.write(number)
            case "promise":
                promised = disk.acceptor.promised
                disk.acceptor.promise(Ballot(promised.round + 1, 1))
            case "seal":
                disk.seal()
            case "sync":
                disk.sync(1 + number % 3)
            case "install":
                disk.install(number)
            case _:
                log = disk.acceptor.log
                log.choose(max(log.chosen, min(disk.acceptor.durable, log.chosen + number)))
        disk.check()
    disk.seal()
    disk.sync(len(disk.batches))
    disk.check()


def test_idle_acceptor_has_its_whole_log_on_disk_and_seals_nothing() -> None:
    acceptor = Acceptor(Durable(entries=(entry(1, (1, 2), b"a"),)))
    assert (acceptor.durable, acceptor.seal(0), acceptor.idle) == (1, ([], 0), True)


def test_floor_is_recorded_once_and_not_for_a_snapshot() -> None:
    acceptor = Acceptor(Durable(entries=(entry(1, (1, 2), b"a"),)))

    def recorded_with(slot: int) -> list[object]:
        acceptor.write([entry(slot, (1, 2), b"a")])
        return acceptor.seal(0)[0][1:]

    acceptor.log.choose(1)
    assert (recorded_with(2), recorded_with(3)) == ([ChosenTo(1)], [])
    acceptor.restart(5, 0)
    assert recorded_with(6) == []
