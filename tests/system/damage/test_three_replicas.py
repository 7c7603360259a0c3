# SPDX-License-Identifier: Apache-2.0
"""The table of faults for a group of three, in which one undamaged member has all data. So none may be lost.

The cures for a member that refuses to start do not read its directory. So each is run once, and not in every cell.
"""

import shutil
import sys
from collections.abc import Callable, Iterator

import pytest

from replicas.daemon.process.exits import ExitCode
from replicas.storage.directory import ANCHOR_NAME
from tests.system.damage.faults import ALL, DISPENSABLE_FILES, END_OF_LOG, Fault
from tests.system.damage.host import KEYS, KEYS_IN_SNAPSHOT, SMALL_SEGMENTS, Host, Server, new_host
from tests.system.programs import PATIENCE_S, until

MEMBERS = (1, 2, 3)

WHOLE = "starts with all data"
LEARNS = "starts, and learns its last write again"
REFUSES = "refuses, and is to be replaced"


def servers(host: Host, *numbers: int) -> str:
    return ",".join(map(host.address, numbers))


def start(host: Host, number: int, program: str = "replicas.cli") -> Server:
    options = ("--cluster", servers(host, *MEMBERS), "--listen", host.address(number))
    return host.serve(*options, "--data-dir", host.directory(number), program=program)


def make_leader(host: Host, number: int) -> None:
    command = (sys.executable, "-m", "dthreading", "members", "transfer-leader", number)
    until(lambda: host.run(*command, servers=servers(host, *MEMBERS)).code == 0)


def prepared(*, is_third_behind: bool) -> Iterator[Host]:
    with new_host() as host:
        running = [start(host, number, SMALL_SEGMENTS) for number in MEMBERS]
        assert all(server.has_started() for server in running)
        make_leader(host, 1)
        host.write_snapshot(host.directory(1), servers(host, *MEMBERS))
        make_leader(host, 3)  # so that it has every write; one that is to lag hands its role over as it stops
        if is_third_behind:
            running.pop().stop()
        host.write_rest(killing=running, servers=servers(host, 1, 2))
        host.save()
        yield host


@pytest.fixture(scope="module")
def three() -> Iterator[Host]:
    yield from prepared(is_third_behind=False)


@pytest.fixture(scope="module")
def lagging() -> Iterator[Host]:
    yield from prepared(is_third_behind=True)


def start_damaged(host: Host, number: int, fault: Fault) -> str:
    """Damages a member and starts it. Returns the outcome; the member runs unless that is REFUSES."""
    fault.apply(host.directory(number))
    check = host.check(host.directory(number))
    server = start(host, number)
    if server.has_started():
        if check.code == 0:
            return WHOLE
        assert "Start it as before" in check.output
        return LEARNS
    assert check.code != 0
    if fault.damage == "unreadable":
        host.run_cure(server.log.read_text())
        assert start(host, number).has_started()
        return "refuses, and the cure keeps all"
    assert fault.file not in DISPENSABLE_FILES, "the refusal was needless"
    assert "start it on an empty directory with --join and --replace" in server.log.read_text()
    return REFUSES


def assert_all_data(host: Host, *numbers: int) -> None:
    assert host.count_keys(host.read(servers(host, *numbers))) == KEYS


def assert_recovers_all_data(host: Host, number: int) -> None:
    recover = (sys.executable, "-m", "dthreading", "recover-unsafe", host.directory(number), host.directory(4))
    assert host.run(*recover, "--listen", host.address(number), "--yes").code == 0
    assert host.serve("--listen", host.address(number), "--data-dir", host.directory(4)).has_started()
    assert_all_data(host, number)


def has_leader_or_names_cure(host: Host) -> bool:
    status = host.run(sys.executable, "-m", "dthreading", "status", servers=servers(host, *MEMBERS))
    return status.code == 0 or "recover-unsafe" in status.output


@pytest.mark.parametrize("fault", ALL, ids=str)
def test_fault_in_one(three: Host, fault: Fault, record_property: Callable[[str, str], None]) -> None:
    with three.cell():
        outcome = start_damaged(three, 1, fault)
        if outcome != REFUSES:
            others = start(three, 2), start(three, 3)
            assert all(server.has_started() for server in others)
            assert_all_data(three, 1)
        record_property("outcome", outcome)


@pytest.mark.parametrize("fault", END_OF_LOG, ids=str)
def test_fault_in_one_while_another_lags(
    lagging: Host, fault: Fault, record_property: Callable[[str, str], None]
) -> None:
    """The damaged member could form a majority with the one that lags, before the other is back."""
    with lagging.cell():
        outcome = start_damaged(lagging, 1, fault)
        if outcome != REFUSES:
            assert start(lagging, 3).has_started()
            if outcome != WHOLE:
                assert start(lagging, 2).has_started()
            assert_all_data(lagging, 1, 3)
        record_property("outcome", outcome)


@pytest.mark.parametrize("fault", END_OF_LOG, ids=str)
def test_same_fault_in_two(three: Host, fault: Fault, record_property: Callable[[str, str], None]) -> None:
    with three.cell():
        outcomes = [start_damaged(three, number, fault) for number in (1, 2)]
        if REFUSES in outcomes:
            record_property("outcome", REFUSES)
        elif outcomes == [LEARNS, LEARNS]:  # only one member has the write, and may not know that it was chosen
            assert start(three, 3).has_started()
            until(lambda: has_leader_or_names_cure(three))
            three.close()
            assert_recovers_all_data(three, 3)
            record_property("outcome", "may find no leader, says why, and the cure keeps all")
        else:
            assert start(three, 3).has_started()
            assert_all_data(three, *MEMBERS)
            record_property("outcome", outcomes[0])


def test_member_that_refuses_is_replaced_while_another_lags(lagging: Host) -> None:
    with lagging.cell():
        assert start_damaged(lagging, 1, Fault("last segment", "cut")) == REFUSES
        start(lagging, 2)
        start(lagging, 3)
        joining = ("--join", servers(lagging, 2, 3), "--replace", 1)
        assert lagging.serve(*joining, "--listen", lagging.address(1), "--data-dir", lagging.directory(4)).has_started()
        assert_all_data(lagging, 1)


def test_group_in_which_two_refuse_is_recovered_from_the_third(three: Host) -> None:
    with three.cell():
        assert [start_damaged(three, number, Fault("last segment", "cut")) for number in (1, 2)] == [REFUSES] * 2
        assert_recovers_all_data(three, 3)


def test_only_member_with_the_true_history_says_so_and_keeps_it() -> None:
    """The first member is started on an older image of its volume, and forms a majority with one that lags."""
    with new_host() as host:
        first, second, third = (start(host, number, SMALL_SEGMENTS) for number in MEMBERS)
        assert all(server.has_started() for server in (first, second, third))
        make_leader(host, 1)
        host.write_snapshot(host.directory(1), servers(host, *MEMBERS))
        make_leader(host, 3)
        third.stop()
        first.stop()
        shutil.copytree(host.directory(1), host.home / "image", ignore=shutil.ignore_patterns(ANCHOR_NAME))
        first = start(host, 1)
        assert first.has_started()
        host.write_rest(killing=[], servers=servers(host, 1, 2))
        first.stop()
        second.stop()
        shutil.rmtree(host.directory(1))
        (host.home / "image").rename(host.directory(1))
        assert all(server.has_started() for server in (start(host, 1), start(host, 3)))
        assert host.read(servers(host, 1, 3)).output.splitlines()[-1].startswith(f"{KEYS_IN_SNAPSHOT} ")
        second = start(host, 2)
        assert second.process.wait(PATIENCE_S) == ExitCode.DATA_GONE
        assert f"Keep {host.directory(2)}" in second.log.read_text()
        assert "Traceback" not in second.log.read_text()
        host.close()
        assert_recovers_all_data(host, 2)
