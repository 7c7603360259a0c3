# SPDX-License-Identifier: Apache-2.0
"""A bug keeps every replica from starting. The printed cure is followed, and loses only what is at fault."""

import shlex
from collections.abc import Iterator

import pytest

from tests.system.damage.host import new_host
from tests.system.damage.planted_bugs import (
    BUGS,
    CAUSE_SNAPSHOT,
    FILL,
    FILLED,
    MAKE_FAULTY,
    READ,
    REFUSAL,
    BuggyHost,
    assert_names_only_the_fault,
    refusal_of,
)
from tests.system.damage.test_embedded_group import CREATE_FOLDER
from tests.system.programs import until


@pytest.fixture(params=BUGS)
def buggy(request: pytest.FixtureRequest) -> Iterator[BuggyHost]:
    with new_host() as host:
        yield BuggyHost(host, request.param)


def options_printed_in(report: str) -> list[str]:
    return shlex.split(report.partition("Start it:\n")[2].splitlines()[0])[1:]


def test_lone_replica_is_recovered(buggy: BuggyHost) -> None:
    host, address = buggy.host, buggy.host.address(1)
    options = ("--listen", address, "--data-dir", host.directory(1))
    replica = host.serve(*options)
    assert replica.has_started()
    buggy.break_state([replica], address)
    host.close()
    refusal = refusal_of(host.serve(*options))
    check = host.run(host.python, "-m", "replicas.cli", "--check", host.directory(1))
    assert check.code == 5
    assert REFUSAL in check.output.splitlines()[-1]
    report = buggy.follow_cure(refusal)
    assert host.serve(*options_printed_in(report)).has_started()
    assert buggy.program(READ, address) == FILLED


@pytest.mark.parametrize("buggy", ["load", "dump"], indirect=True)
def test_embedded_group_shows_its_program_the_cure(buggy: BuggyHost) -> None:
    host = buggy.host
    replica = host.serve("--embedded", buggy.program(CREATE_FOLDER), "--idle-exit", 3600)
    assert replica.has_started()
    buggy.break_state([replica], servers="")
    host.close()
    # A replica that cannot write its state may answer some calls before its next snapshot stops it.
    with buggy.running(f"{READ}{CAUSE_SNAPSHOT}dthreading.Event(name='never set').wait()") as program:
        assert program.stderr is not None
        refusal = next(line for line in program.stderr if REFUSAL in line)
    host.close()
    buggy.follow_cure(refusal)
    assert buggy.program(READ) == FILLED


@pytest.mark.parametrize("buggy", ["apply"], indirect=True)
def test_program_whose_call_stops_the_embedded_group_is_told(buggy: BuggyHost) -> None:
    """The replica may stop before it has stored the entry. Then it starts again, and the program sends that again."""
    buggy.program(FILL)
    with buggy.running(FILL.replace("range(3)", "()") + MAKE_FAULTY) as program:
        assert program.stderr is not None
        warning = next(line for line in program.stderr if REFUSAL in line)
    buggy.host.close()
    buggy.host.run_cure(warning)
    assert buggy.program(READ) == FILLED


@pytest.mark.deep
@pytest.mark.parametrize("buggy", ["load"], indirect=True)
def test_three_replicas_are_recovered_from_one(buggy: BuggyHost) -> None:
    """The cure is refused while the other two run, since it would make a second group."""
    host = buggy.host
    cluster = ",".join(host.address(number) for number in (1, 2, 3))
    places = {
        number: ("--listen", host.address(number), "--data-dir", host.directory(number)) for number in range(1, 6)
    }
    replicas = [host.serve(*places[number], "--cluster", cluster) for number in (1, 2, 3)]
    assert all(replica.has_started() for replica in replicas)
    buggy.break_state(replicas, cluster)
    replicas[2].stop()
    refusal = refusal_of(host.serve(*places[3], "--cluster", cluster))
    too_early = host.run("sh", "-c", refusal.split("`")[1], told="lose\n")
    assert "nothing was done" in too_early.output
    host.close()
    report = buggy.follow_cure(refusal)
    assert host.serve(*options_printed_in(report)).has_started()
    assert host.serve(*places[4], "--join", host.address(3)).has_started()
    assert buggy.program(READ, host.address(4)) == FILLED


@pytest.mark.deep
@pytest.mark.parametrize("buggy", ["load"], indirect=True)
def test_member_is_replaced_once_the_running_group_has_lost_the_cause(buggy: BuggyHost) -> None:
    host = buggy.host
    cluster = ",".join(host.address(number) for number in (1, 2, 3))
    places = {
        number: ("--listen", host.address(number), "--data-dir", host.directory(number)) for number in range(1, 4)
    }
    replicas = [host.serve(*places[number], "--cluster", cluster) for number in (1, 2, 3)]
    assert all(replica.has_started() for replica in replicas)
    buggy.break_state(replicas, cluster)
    replicas[2].stop()
    assert "--join and --replace" in refusal_of(host.serve(*places[3], "--cluster", cluster))
    assert host.run(host.python, "-m", "dthreading", "delete", "--force", "faulty", servers=cluster).code == 0
    until(lambda: all(replica.log.read_text().count("is durable") > 1 for replica in replicas[:2]))
    empty = ("--listen", host.address(3), "--data-dir", host.directory(4))
    assert host.serve(*empty, "--join", host.address(1), "--replace", 3).has_started()
    assert buggy.program(READ, host.address(3)) == FILLED


@pytest.mark.parametrize("bug", ["load", "dump"])
def test_backup_is_restored_in_part_only_with_allow_loss(bug: str) -> None:
    with new_host() as host:
        address = host.address(1)
        replica = host.serve("--listen", address, "--data-dir", host.directory(1))
        assert replica.has_started()
        assert host.run(host.python, "-c", FILL + MAKE_FAULTY, servers=address).code == 0
        host.back_up(address)
        replica.stop()
        buggy = BuggyHost(host, bug)
        place = ("--listen", address, "--data-dir", host.directory(2))
        restore = (host.python, "-m", "replicas.cli", "--restore", host.home / "backup", *place)
        refused = host.run(*restore, "--yes")
        assert refused.code == 2
        assert_names_only_the_fault(refused.output)
        assert "add --allow-loss" in refused.output.splitlines()[-1]
        assert not host.directory(2).exists()
        restored = host.run(*restore, "--allow-loss")
        assert restored.code == 0, restored.output
        assert_names_only_the_fault(restored.output)
        assert host.serve(*options_printed_in(restored.output)).has_started()
        assert buggy.program(READ, address) == FILLED
