# SPDX-License-Identifier: Apache-2.0
"""The cure for a damaged embedded group. tests/system/damage follows it with real replicas."""

import shlex
from pathlib import Path

import pytest

from replicas.daemon.disk.damage_advice import unfinished_cure


@pytest.mark.parametrize(
    ("folders", "to_move"),
    [
        pytest.param([], None, id="a new group"),
        pytest.param(["data", "recovered-1", "damaged-1"], None, id="the data is in its place"),
        pytest.param(["recovered-1"], None, id="nothing was moved aside"),
        pytest.param(["damaged-1"], None, id="the data was given up"),
        pytest.param(["recovered-1", "damaged-1"], "recovered-1", id="the last move is missing"),
        pytest.param(["damaged-1", "recovered-2", "damaged-2"], "recovered-2", id="after an earlier cure"),
    ],
)
def test_start_is_refused_only_between_the_two_moves_of_a_cure(
    tmp_path: Path, folders: list[str], to_move: str | None
) -> None:
    """An empty group would otherwise take the place of the recovered data."""
    for name in folders:
        (tmp_path / name).mkdir()
    refusal = unfinished_cure(tmp_path / "data")
    if to_move is None:
        assert refusal is None
    else:
        assert refusal is not None
        assert shlex.split(refusal.split("`")[1]) == ["mv", str(tmp_path / to_move), str(tmp_path / "data")]
