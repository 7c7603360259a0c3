# SPDX-License-Identifier: Apache-2.0
"""A new embedded replica replaces one of an earlier release, and leaves any other alone."""

import math
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dthreading._system.embedded_folder import EmbeddedFolder, write_version
from replicas import __version__
from replicas.daemon.disk import data_directory
from replicas.daemon.disk.data_directory import STOP_S, take_over
from replicas.storage import Storage, StorageLocked
from replicas.storage.disk import Directory


class Takeover:
    """An embedded group whose data another replica has locked. Time passes only while the newcomer sleeps."""

    def __init__(self, folder: Path, other: Storage) -> None:
        self.socket = Path(EmbeddedFolder(str(folder)).socket)
        self.data = Path(EmbeddedFolder(str(folder)).data)
        self.now_s = 0.0
        self.other_stops_s = math.inf
        self._other = other

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, _seconds: float) -> None:
        self.now_s += 1
        assert self.now_s < 10 * STOP_S, "it waits for ever"
        if self.now_s >= self.other_stops_s:
            self._other.close()

    def run(self) -> None:
        take_over(self.data, lambda _: None).close()


@pytest.fixture
def group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Takeover]:
    with closing(Storage.open(Directory(EmbeddedFolder(str(tmp_path)).data))) as other:
        group = Takeover(tmp_path, other)
        group.socket.touch()
        monkeypatch.setattr(data_directory, "time", group)
        yield group


def test_older_replica_is_asked_to_stop_and_awaited(group: Takeover, tmp_path: Path) -> None:
    write_version(str(tmp_path), "0.6.0")
    group.other_stops_s = 3
    group.run()
    assert (group.now_s, group.socket.exists()) == (3, False)
    assert Path(EmbeddedFolder(str(tmp_path)).version).read_text().startswith(f"{__version__} ")


def test_older_replica_that_does_not_stop_is_not_awaited_for_ever(group: Takeover, tmp_path: Path) -> None:
    write_version(str(tmp_path), "0.6.0")
    with pytest.raises(StorageLocked):
        group.run()
    assert group.now_s == STOP_S


@pytest.mark.parametrize("listens", [True, False])
def test_replica_of_the_same_release_is_left_alone(group: Takeover, tmp_path: Path, listens: bool) -> None:
    write_version(str(tmp_path), __version__)
    if not listens:
        group.socket.unlink()
    with pytest.raises(StorageLocked):
        group.run()
    assert (group.now_s, group.socket.exists()) == (0, listens)
