# SPDX-License-Identifier: Apache-2.0
"""The log in memory: its invariants, hash chain, pages and truncation."""

import pytest

from replicas.paxos.log import PaxosLog, link
from replicas.paxos.values import ENTRY_OVERHEAD_BYTES, PAGE_BYTES, PAGE_ENTRIES, Ballot
from tests.replicas.paxos.harness import entry


def log_of(*values: bytes) -> PaxosLog:
    return PaxosLog(0, 0, [entry(slot, (1, 2), value) for slot, value in enumerate(values, 1)])


def test_choose_returns_each_entry_once() -> None:
    log = log_of(b"a", b"b", b"c")
    assert [[one.value for one in log.choose(slot)] for slot in (2, 2, 3)] == [[b"a", b"b"], [], [b"c"]]


def test_chain_is_the_same_after_forget() -> None:
    whole, truncated = log_of(b"a", b"b", b"c"), log_of(b"a", b"b", b"c")
    whole.choose(3)
    truncated.choose(2)
    truncated.forget(1)
    truncated.choose(3)
    assert [truncated.chain_at(slot) for slot in (1, 2, 3)] == [whole.chain_at(slot) for slot in (1, 2, 3)]
    assert truncated.span(2, 3) == whole.span(2, 3)


@pytest.mark.parametrize(
    ("count", "size", "in_page"),
    [
        (PAGE_ENTRIES + 1, 0, PAGE_ENTRIES),
        (3, PAGE_BYTES // 2 - ENTRY_OVERHEAD_BYTES, 2),
        (3, PAGE_BYTES // 2, 1),
        (2, PAGE_BYTES + 1, 1),
    ],
)
def test_page_is_limited_by_entries_and_bytes_but_never_empty(count: int, size: int, in_page: int) -> None:
    log = log_of(*[bytes(size)] * count)
    assert [one.slot for one in log.page(1, count)] == list(range(1, in_page + 1))


def test_two_values_for_slot_and_ballot_in_log_asserts() -> None:
    log = PaxosLog(0, 0, [entry(1, (1, 2), b"a")])
    log.put([entry(1, (1, 2), b"a")])
    with pytest.raises(AssertionError, match="two values"):
        log.put([entry(1, (1, 2), b"b")])
    with pytest.raises(AssertionError, match="two kinds"):
        log.put([entry(1, (1, 2), b"a")._replace(kind=0)])


def test_changing_chosen_value_asserts() -> None:
    log = PaxosLog(0, 0, [entry(1, (1, 2), b"a"), entry(2, (1, 2), b"b")])
    log.choose(1)
    log.put([entry(1, (2, 3), b"a")])
    log.put([entry(2, (2, 3), b"x")])
    with pytest.raises(AssertionError, match="two values"):
        log.put([entry(1, (3, 3), b"x")])


def test_log_gap_or_write_below_snapshot_asserts() -> None:
    log = PaxosLog(5, 0, [])
    with pytest.raises(AssertionError, match="gap"):
        log.put([entry(7, (1, 2), b"a")])
    with pytest.raises(AssertionError, match="snapshot"):
        log.put([entry(5, (1, 2), b"a")])
    with pytest.raises(AssertionError):
        log.get(6)


def test_choosing_missing_slot_or_lowering_floor_asserts() -> None:
    log = PaxosLog(0, 0, [entry(1, (1, 2), b"a")])
    with pytest.raises(AssertionError):
        log.choose(2)
    log.choose(1)
    with pytest.raises(AssertionError):
        log.choose(0)


def test_hash_chain_covers_entries_but_not_ballots() -> None:
    """Replicas may hold the same chosen value under different ballots."""
    base = entry(1, (1, 2), b"a")
    assert link(0, base) == link(0, base._replace(ballot=Ballot(7, 7)))
    others = (base._replace(value=b"b"), base._replace(kind=0), base._replace(slot=2))
    assert len({link(0, other) for other in (base, *others)}) == 4
    follow = entry(2, (1, 2), b"same")
    assert link(link(0, base), follow) != link(link(0, others[0]), follow), "chains that differ stay different"


def test_forget_below_first_slot_is_noop() -> None:
    log = PaxosLog(0, 0, [entry(1, (1, 2), b"a"), entry(2, (1, 2), b"b")])
    log.choose(2)
    log.forget(2)
    log.forget(1)
    assert (log.first, log.last, log.chosen) == (3, 2, 2)


def test_hash_chain_is_stable() -> None:
    """Snapshots store it, and replicas of different releases compare it."""
    assert link(1234, entry(7, (1, 2), b"a")) == 0xFE3739CB


def test_restart_makes_the_slots_of_the_snapshot_chosen_and_keeps_later_entries() -> None:
    log = log_of(b"a", b"b", b"c")
    log.restart(2, 77)
    assert (log.chosen, log.chain) == (2, 77)
    assert [one.value for one in log.choose(3)] == [b"c"]
