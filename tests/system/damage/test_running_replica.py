# SPDX-License-Identifier: Apache-2.0
"""The table of faults for a lone replica that is running. It has all data in its memory, and can still hand it out."""

import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from replicas.storage.segments import SEGMENT_BYTES
from tests.system.damage.faults import REPLACEMENTS, Fault, faults_of
from tests.system.damage.host import KEYS, SMALL_SEGMENTS, Host, Server, new_host
from tests.system.programs import until

OF_SNAPSHOT = [*faults_of("snapshot"), *(Fault("snapshot", damage) for damage in REPLACEMENTS)]

REPORT = "is damaged, so a new one is written"


def empty(directory: Path) -> None:
    for path in directory.iterdir():
        path.unlink()


def replace(directory: Path) -> None:
    shutil.rmtree(directory)
    directory.mkdir()


OF_DIRECTORY: dict[str, Callable[[Path], object]] = {
    "removed": shutil.rmtree,
    "emptied": empty,
    "replaced": replace,
    "moved": lambda directory: directory.rename(directory.with_name("moved")),
    "read_only": lambda directory: directory.chmod(0o500),
    "older_segment_deleted": Fault("older segment", "deleted").apply,
}


def start(host: Host, program: str = "replicas.cli") -> Server:
    server = host.serve("--listen", host.address(1), "--data-dir", host.directory(1), program=program)
    assert server.has_started()
    return server


@pytest.fixture(scope="module")
def saved() -> Iterator[Host]:
    with new_host() as host:
        server = start(host, SMALL_SEGMENTS)
        host.write_snapshot(host.directory(1), host.address(1))
        host.write_rest(killing=[], servers=host.address(1))
        server.stop()
        host.save()
        yield host


@pytest.fixture
def host(saved: Host) -> Iterator[Host]:
    with saved.cell():
        yield saved
        if saved.directory(1).exists():
            saved.directory(1).chmod(0o700)  # so that the next cell can remove it


def has_large_segment(directory: Path) -> bool:
    return any(path.stat().st_size == SEGMENT_BYTES for path in directory.glob("log-*"))


def assert_backup_has_all_data(host: Host) -> None:
    host.back_up(host.address(1))
    options = ("--listen", host.address(2), "--data-dir", host.directory(2))
    assert host.run(sys.executable, "-m", "replicas.cli", "--restore", host.home / "backup", *options).code == 0
    assert host.serve(*options).has_started()
    assert host.count_keys(host.read(host.address(2))) == KEYS


@pytest.mark.parametrize("fault", OF_DIRECTORY)
def test_backup_after_fault_of_directory_has_all_data_and_ends_no_replica(host: Host, fault: str) -> None:
    server = start(host)
    # A replica that needs a new segment does end without its directory, and the saved segments are small.
    until(lambda: host.read(host.address(1)).code == 0 and has_large_segment(host.directory(1)))
    OF_DIRECTORY[fault](host.directory(1))
    assert_backup_has_all_data(host)
    assert server.process.poll() is None, server.log.read_text()
    assert host.count_keys(host.read(host.address(1))) == KEYS


@pytest.mark.parametrize("fault", OF_SNAPSHOT, ids=str)
def test_backup_after_fault_of_snapshot_has_all_data_and_repairs_it(host: Host, fault: Fault) -> None:
    server = start(host)
    host.back_up(host.address(1))
    fault.apply(host.directory(1))
    assert_backup_has_all_data(host)
    server.stop()
    assert host.check(host.directory(1)).code == 0


@pytest.mark.parametrize("fault", OF_SNAPSHOT, ids=str)
def test_replica_that_joins_after_fault_of_snapshot_gets_all_data(host: Host, fault: Fault) -> None:
    server = start(host)
    fault.apply(host.directory(1))
    joined = host.serve("--join", host.address(1), "--listen", host.address(2), "--data-dir", host.directory(2))
    assert joined.has_started()
    assert host.count_keys(host.read(host.address(2))) == KEYS
    assert "was refused" not in joined.log.read_text()
    is_open_file_intact = fault.damage in {"deleted", "unreadable"}
    assert server.log.read_text().count(REPORT) == (0 if is_open_file_intact else 1)
