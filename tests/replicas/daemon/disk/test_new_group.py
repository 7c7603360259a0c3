# SPDX-License-Identifier: Apache-2.0
"""Starting a new group from the state of an old one."""

import contextlib
from pathlib import Path

import pytest

from dthreading.wire.identifiers import descends
from replicas.daemon.disk.new_group import (
    SLOT_LEAP,
    end_sessions,
    make_group,
    move_to_new_group,
    require_empty,
)
from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.daemon.process.exits import FatalError
from replicas.objects.fence_floors import FENCE_LEAP, fence_floor, restore_floor
from replicas.paxos.values import Ballot, Member
from replicas.replica.members.known_peers import Admission
from replicas.storage import Storage
from replicas.storage.disk import Directory
from tests.replicas.machine.harness import Bench, Client

NOW_S = 1_800_000_000
MEMBERS = (Member(4, "four:7450", b"4"),)


def test_fence_floor_of_later_restore_is_higher_and_exact_as_float() -> None:
    assert 17 < fence_floor(17, NOW_S) < fence_floor(17, NOW_S + 1) < 2**53


def test_fence_floor_exceeds_last_fence_when_clock_is_behind() -> None:
    last = restore_floor(0, NOW_S)
    assert fence_floor(last, NOW_S) == fence_floor(last, 0) == last + FENCE_LEAP


def test_require_empty_accepts_only_missing_or_empty_directory(tmp_path: Path) -> None:
    require_empty(tmp_path)
    require_empty(tmp_path / "missing")
    (tmp_path / "file").touch()
    for path in (tmp_path, tmp_path / "file"):
        with pytest.raises(FatalError, match="is not empty"):
            require_empty(path)


def test_end_sessions_releases_locks_and_keeps_items(bench: Bench, ann: Client, bob: Client) -> None:
    ann.attach("Lock", "orders").acquire(True, 1)
    bob.attach("Lock", "orders").parked("acquire", True, 1)
    ann.attach("Queue", "jobs", 0, False).put(True, b"item", None)
    end_sessions(bench.machine)
    assert not bench.machine.sessions
    client = bench.open()
    assert client.attach("Lock", "orders").locked() is False
    assert client.attach("Queue", "jobs", 0, False).qsize() == 1


def test_moved_state_reuses_no_fence_or_session_id(bench: Bench, ann: Client) -> None:
    header = move_to_new_group(bench.machine, "new", MEMBERS, 5000)
    assert (header.slot, header.configuration.cluster) == (bench.machine.applied, "new")
    client = bench.open()
    assert client.id > ann.id + SLOT_LEAP
    assert client.attach("Lock", "orders").acquire(True, 1) > 5000


@pytest.mark.parametrize(("promised", "expected"), [(Ballot(2, 1), Ballot(7, 1)), (Ballot(9, 2), Ballot(9, 2))])
def test_moved_state_keeps_highest_ballot(bench: Bench, promised: Ballot, expected: Ballot) -> None:
    bench.leads(7)
    assert move_to_new_group(bench.machine, "new", MEMBERS, 0, promised).promised == expected


def test_make_group_writes_directory_of_only_member(bench: Bench, ann: Client, tmp_path: Path) -> None:
    ann.attach("Queue", "jobs", 0, False).put(True, b"item", None)
    make_group(bench.machine, "old", 0, tmp_path / "new", "one:7450")
    with contextlib.closing(Storage.open(Directory(tmp_path / "new"))) as storage:
        admission = Admission.decode(storage.identity.formation)
        assert admission.genesis.members == (Member(admission.replica, "one:7450", storage.identity.incarnation),)
        assert descends(admission.genesis.cluster, "old")
        assert restore_machine(storage).dump() == bench.machine.dump()
