# SPDX-License-Identifier: Apache-2.0
"""A one-minute nemesis run. `make nemesis` runs longer."""

from __future__ import annotations

from pathlib import Path

import pytest

from dthreading.testing.nemesis import NEMESES
from tests.faults.nemesis.harness import Fire, have_machines

BURNS_S = 30.0


@pytest.mark.deep
@pytest.mark.parametrize("size", [3, 5])
def test_client_histories_are_valid_under_faults(size: int, tmp_path: Path) -> None:
    """Every result is linearizable and documented, no client is left waiting, and no stale write is accepted.

    The bank keeps its total, and each job of the pipeline counts once. A coroutine's errors are true.
    """
    fire = Fire(tmp_path, size, tuple(NEMESES), seed=size, machines=have_machines())
    judgement = fire.run(BURNS_S)
    assert not judgement.faults, "\n\n".join([str(judgement), fire.story, *judgement.faults])
    assert judgement.calls > 0
    assert judgement.writes > 0
    assert judgement.jobs > 0
    assert judgement.awaited > 0
