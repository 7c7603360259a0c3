# SPDX-License-Identifier: Apache-2.0
"""The restored twins notice a field that snapshots omit, and the machine's tests pass with the deep twins."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from replicas.machine.core import Machine
from replicas.objects.events import Event
from tests.replicas.machine.harness import Handle, bench_of
from tests.replicas.machine.restored_twin import checking_twins

PARTS = 6
"""As many as the rotation has, so that each run of CI takes one."""


@pytest.fixture
def unsaved_event(monkeypatch: pytest.MonkeyPatch) -> Handle:
    """An event whose flag is left out of snapshots."""
    monkeypatch.setattr(Event, "dump", lambda _: (False,))
    return bench_of().open().attach("Event", "e")


def test_every_test_has_twins_that_notice_a_field_on_which_a_reply_depends(unsaved_event: Handle) -> None:
    unsaved_event.set()
    with pytest.raises(AssertionError, match=r"a restored machine gives other replies|does not restore"):
        unsaved_event.is_set()


def test_every_test_has_twins_that_notice_a_missing_touch(monkeypatch: pytest.MonkeyPatch) -> None:
    event = bench_of().open().attach("Event", "e")
    monkeypatch.setattr(Machine, "touch", lambda *_: None)
    with pytest.raises(AssertionError, match="a `touch` is missing"):
        event.set()


@pytest.mark.no_twins
def test_deep_twins_notice_a_field_on_which_no_reply_depends(unsaved_event: Handle) -> None:
    with checking_twins(is_deep=True):
        unsaved_event.set()
        with pytest.raises(AssertionError, match=r"does not restore \{'Event\.flag'\}"):
            unsaved_event.clear()


@pytest.mark.deep
@pytest.mark.parametrize("part", range(1, PARTS + 1))
def test_tests_of_the_machine_and_its_objects_pass_with_deep_twins(part: int) -> None:
    folders = ["tests/replicas/machine", "tests/replicas/objects"]
    without_bench = "not test_core_random_logs and not test_core_reference_model"
    options = ["-q", "-m", "not deep", "-k", without_bench, "-p", "tests.rotation", f"--part={part}/{PARTS}"]
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *options, *folders],
        cwd=Path(__file__).parents[3], env={**os.environ, "TWINS": "deep"}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert run.returncode == 0, run.stdout + run.stderr
