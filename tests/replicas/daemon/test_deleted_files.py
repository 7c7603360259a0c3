# SPDX-License-Identifier: Apache-2.0
"""A deleted file of an open directory is noticed, and nothing that storage does itself looks like one."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from replicas.daemon.health_check import deleted_file
from replicas.storage import Storage
from replicas.storage.disk import Directory
from tests.replicas.storage.harness import INCARNATION, SEGMENT_BYTES, Run, accepted, take_snapshot


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[Storage]:
    """A snapshot of slot 1, and three segments."""
    with closing(Storage.open(Directory(tmp_path), segment_bytes=SEGMENT_BYTES)) as opened:
        opened.format(INCARNATION)
        for slot in range(1, 41):
            opened.sync([accepted(slot)])
        take_snapshot(opened, 1)
        yield opened


@pytest.mark.parametrize("name", ["identity", "snapshot", "log-0000000001", "log-0000000003"])
def test_deleted_file_is_named(storage: Storage, tmp_path: Path, name: str) -> None:
    assert deleted_file(storage, tmp_path) == ""
    (tmp_path / name).unlink()
    assert deleted_file(storage, tmp_path) == name


def test_deleted_end_mark_is_not_missed(storage: Storage, tmp_path: Path) -> None:
    (tmp_path / "end").unlink()
    assert deleted_file(storage, tmp_path) == ""


def test_segment_that_is_dropped_during_the_check_is_not_missed(storage: Storage, tmp_path: Path) -> None:
    before = storage.needed_files()
    take_snapshot(storage, 40)
    with mock.patch.object(storage, "needed_files", side_effect=[before, *[storage.needed_files()] * 3]):
        assert deleted_file(storage, tmp_path) == ""


def test_no_file_is_missed_at_any_step_of_rotations_and_snapshots(tmp_path: Path) -> None:
    found = []

    class Watched(Directory):
        def rename(self, old: str, new: str) -> None:
            found.append(deleted_file(run.storage, tmp_path))
            super().rename(old, new)
            found.append(deleted_file(run.storage, tmp_path))

        def remove(self, name: str) -> None:
            super().remove(name)
            found.append(deleted_file(run.storage, tmp_path))

    run = Run(Watched(tmp_path), random.Random(1))  # type: ignore[arg-type]
    with closing(run.storage):
        run.go(100)
    assert len(found) > 50
    assert not any(found)
