# SPDX-License-Identifier: Apache-2.0
"""A one-minute nemesis run. `make nemesis` runs longer."""

from pathlib import Path

import pytest

from dthreading.testing.nemesis import NEMESES
from tests.faults.nemesis.disks import SLOW_FAILOVER
from tests.faults.nemesis.harness import Fire, have_machines
from tests.faults.nemesis.proxies import ProxiedFire

BURNS_S = 30.0


@pytest.mark.every_part
@pytest.mark.deep
@pytest.mark.parametrize(("size", "sync_s"), [(3, 0.003), (5, 0.0)])
def test_client_histories_are_valid_under_faults(size: int, sync_s: float, tmp_path: Path) -> None:
    """Every result is linearizable and documented, no client is left waiting, and no stale write is accepted.

    The bank keeps its total, and each job of the pipeline counts once. A coroutine's errors are true.
    """
    fire = Fire(tmp_path, size, tuple(NEMESES), seed=size, machines=have_machines(), sync_s=sync_s)
    judgement = fire.run(BURNS_S)
    assert not judgement.faults, "\n\n".join([str(judgement), fire.story, *judgement.faults])
    assert judgement.calls > 0
    assert judgement.writes > 0
    assert judgement.jobs > 0
    assert judgement.awaited > 0


@pytest.mark.deep
def test_killed_leader_gets_a_successor_while_all_disks_are_slow(tmp_path: Path) -> None:
    """The first strike begins at once, and raises TimeoutError if there is no successor."""
    fire = Fire(tmp_path, 3, (SLOW_FAILOVER,), seed=1, machines=False)
    judgement = fire.run(1.0)
    assert not judgement.faults, "\n\n".join([str(judgement), fire.story, *judgement.faults])
    assert judgement.calls > 0


@pytest.mark.deep
def test_client_histories_are_valid_behind_silent_proxies(tmp_path: Path) -> None:
    """The first strike begins at once, and raises TimeoutError if a silent link is not replaced."""
    fire = ProxiedFire(tmp_path, 3, seed=1)
    judgement = fire.run(5.0)
    assert not judgement.faults, "\n\n".join([str(judgement), fire.story, *judgement.faults])
    assert judgement.calls > 0
