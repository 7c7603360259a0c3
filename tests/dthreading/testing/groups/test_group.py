# SPDX-License-Identifier: Apache-2.0
"""Test groups: killing, restarting and replacing replicas, cutting links, and cleaning up."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dthreading.testing import NotHere
from dthreading.testing.groups import Group
from dthreading.testing.groups.replicas import Replica
from dthreading.testing.machines import MachineGroup
from tests.cluster import Cluster
from tests.system.programs import until

ROOT = Path(__file__).resolve().parents[4]


@pytest.fixture(params=[Group, pytest.param(MachineGroup, marks=pytest.mark.deep)])
def group(request: pytest.FixtureRequest) -> Iterator[Any]:
    try:
        made = request.param(3)
    except NotHere as reason:
        pytest.skip(str(reason))
    with made:
        yield made


def test_group_starts_in_relative_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with Group(1, directory=Path("data")) as group:
        group.wait_until_ready()
    assert (tmp_path / "data" / "secret").exists()
    assert not (tmp_path / "data" / "data").exists()


def test_new_leader_is_elected_after_leader_fault(group: Any) -> None:
    first = group.wait_until_ready()
    group.kill(first)
    assert not first.alive
    second = group.wait_until_ready()
    assert second is not first
    group.start(first)
    until(lambda: "this replica leads" in second.log())
    group.pause(second)
    group.until(lambda: group.leader() not in {None, second})
    group.heal()
    group.restart()
    group.wait_until_ready()
    assert {replica.number for replica in group.grow(2)} == {4, 5}
    group.until(lambda: [len(status["servers"]) for _, status in group.ask("status")] == [5] * 5)


def test_original_address_finds_group_after_members_are_replaced(group: Any) -> None:
    """First the running leader is replaced, then a killed member, and then the last original one."""
    first = group.wait_until_ready()
    known, others = group.address, [replica for replica in group.replicas if replica is not first]
    learner = group.replace(first)
    assert learner.name == "r4"
    assert not first.alive
    group.kill(others[0])
    assert group.replace(others[0]).address == others[0].address
    assert group.replace(others[1]).address == first.address
    leader = group.wait_until_ready()
    group.until(lambda: sorted(status["replica"] for _, status in group.ask("status")) == [4, 5, 6])
    assert leader in group.replicas
    assert len(set(known.split(",")) & set(group.address.split(","))) == 2
    group.restart()
    group.wait_until_ready()


def test_replace_keeps_address_if_old_member_exits_before_learner_is_ready(
    group: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = group.wait_until_ready()
    start = Replica.start

    def slowly(learner: Any) -> None:
        start(learner)
        group.until(lambda: not first.alive)

    with monkeypatch.context() as patch:
        patch.setattr(Replica, "start", slowly)
        learner = group.replace(first)
    assert group.replace(learner).address == first.address


def test_replacing_only_replica_raises() -> None:
    with Group(1) as group, pytest.raises(NotHere, match="start a group of 3"):
        group.replace("r1")


def test_links_are_cut_in_one_or_both_directions(group: Any) -> None:
    leader = group.wait_until_ready()
    others = [replica for replica in group.replicas if replica is not leader]
    if isinstance(group, Group) and not isinstance(group, MachineGroup):
        with pytest.raises(NotHere, match="share one machine"):
            group.partition([[leader], others])
        return
    group.partition([[leader], others])
    group.until(lambda: group.leader() in others)
    group.heal()
    leader = group.wait_until_ready()
    for other in group.replicas:
        if other is not leader:
            group.cut(leader, other)  # they hear nothing of it any more, and it hears them
    group.until(lambda: group.leader() not in {None, leader})
    with pytest.raises(ValueError, match="no machine 'mars': there are r1, r2, r3"):
        group.cut("mars", "r1")


KILLED = """
import sys, time
from dthreading.testing.{module} import {name}
with {name}(3) as group:
    group.pause(group.replicas[0])
    print(group.directory, group.keeper.group, flush=True)
    time.sleep(600)
"""


@pytest.mark.parametrize(
    ("module", "name"),
    [("groups", "Group"), pytest.param("machines", "MachineGroup", marks=pytest.mark.deep)],
)
def test_group_is_cleaned_up_when_test_process_is_killed(module: str, name: str) -> None:
    if name == "MachineGroup":
        try:
            MachineGroup(1).close()
        except NotHere as reason:
            pytest.skip(str(reason))
    text = KILLED.format(module=module, name=name)
    with subprocess.Popen([sys.executable, "-c", text], cwd=ROOT, stdout=subprocess.PIPE, text=True) as program:
        assert program.stdout is not None
        folder, leader = program.stdout.readline().split()
        assert members(leader)
        program.send_signal(signal.SIGKILL)
    until(lambda: not members(leader) and not Path(folder).exists())


def members(group: str) -> list[str]:
    """The processes of that process group that still run."""
    done = subprocess.run(["ps", "-A", "-o", "pgid=,pid=,stat="], capture_output=True, text=True, check=True)
    rows = [line.split() for line in done.stdout.splitlines()]
    return [pid for of, pid, state in rows if of == group and not state.startswith("Z")]


SLOW_DISK = """
import os, sys, time
from replicas.cli import main
os.pwrite = lambda *arguments, write=os.pwrite: time.sleep(0.3) or write(*arguments)
sys.exit(main())
"""


def test_leader_is_reported_only_after_applying_log(tmp_path: Path) -> None:
    """After a restart it is elected one write before it applies its log, and would show an older state."""
    (tmp_path / "slow_disk.py").write_text(SLOW_DISK)
    with Cluster(1) as group, group.client() as raw:
        raw.open(600_000)
        raw.call(raw.attach("Lock", "held"), "acquire", True, 1)
        group.kill()
        group.nodes[0].program = "slow_disk"
        group.terms.environment["PYTHONPATH"] = f"{ROOT}:{tmp_path}"
        group.start()
        assert [row["name"] for row in group.leader().ask("locks") if row["holders"]] == ["held"]
