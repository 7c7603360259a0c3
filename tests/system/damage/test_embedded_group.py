# SPDX-License-Identifier: Apache-2.0
"""The table of faults for the embedded group: a program gets all its data, a warning, or an error with a cure."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.system.damage.faults import ALL, END_OF_LOG, Fault, faults_of
from tests.system.damage.host import (
    KEYS,
    KEYS_IN_SNAPSHOT,
    SMALL_SEGMENTS,
    Host,
    new_host,
    outcome_of_cure,
    outcome_of_start,
)

CREATE_FOLDER = """
from dthreading._client.discovery import embedded
embedded.ensure_private_folder(embedded.directory())
print(embedded.directory())
"""


def prepared(*, is_killed: bool) -> Iterator[Host]:
    with new_host() as host:
        folder = host.run(sys.executable, "-c", CREATE_FOLDER).output.strip()
        # If it exited while idle, a program would start one with large segments, which `stop` does not reach.
        server = host.serve("--embedded", folder, "--idle-exit", 3600, program=SMALL_SEGMENTS)
        assert server.has_started()
        host.write_snapshot(directory_of(host))
        host.write_rest(killing=[server] if is_killed else [])
        if not is_killed:
            server.stop()
        host.save()
        yield host


@pytest.fixture(scope="module")
def killed() -> Iterator[Host]:
    yield from prepared(is_killed=True)


@pytest.fixture(scope="module")
def stopped() -> Iterator[Host]:
    yield from prepared(is_killed=False)


def directory_of(host: Host) -> Path:
    (directory,) = host.home.glob(".local/state/dthreading/*/replica")
    return directory


def outcome(host: Host, fault: Fault) -> str:
    with host.cell():
        directory = directory_of(host)
        fault.apply(directory)
        check = host.check(directory)
        first = host.read()
        if first.code == 0:
            return outcome_of_start(fault, check, host.count_keys(first), directory.with_name("log").read_text())
        report = host.run_cure(first.output.splitlines()[-1])
        return outcome_of_cure(fault, check, host.count_keys(host.read()), report)


@pytest.mark.parametrize("fault", [*ALL, *faults_of("journal")], ids=str)
def test_fault_after_kill(killed: Host, fault: Fault, record_property: Callable[[str, str], None]) -> None:
    record_property("outcome", outcome(killed, fault))


@pytest.mark.parametrize("fault", END_OF_LOG, ids=str)
def test_fault_after_clean_stop(stopped: Host, fault: Fault, record_property: Callable[[str, str], None]) -> None:
    result = outcome(stopped, fault)
    assert result.startswith("refuses")
    record_property("outcome", result)


def test_cure_that_is_run_again_keeps_later_data_and_damaged_files(stopped: Host) -> None:
    with stopped.cell():
        directory = directory_of(stopped)
        Fault("identity", "flipped").apply(directory)
        damaged = {path.name: path.read_bytes() for path in directory.glob("log-*")}
        refusal = stopped.check(directory).output
        stopped.run_cure(refusal)
        stopped.run(sys.executable, "-c", "import dthreading; dthreading.Dict(name='data')[100] = 'value-100'")
        stopped.close()
        stopped.run_cure(refusal)
        assert stopped.count_keys(stopped.read()) == KEYS + 1
        assert {path.name: path.read_bytes() for path in directory.parent.glob("damaged-1/log-*")} == damaged


def test_cure_that_is_interrupted_between_its_moves_leaves_no_empty_group(stopped: Host) -> None:
    with stopped.cell():
        directory = directory_of(stopped)
        Fault("identity", "flipped").apply(directory)
        all_but_last_move = stopped.check(directory).output.rpartition(" && ")[0]
        stopped.run_cure(f"{all_but_last_move}`")
        stopped.run_cure(stopped.read().output.splitlines()[-1])
        assert stopped.count_keys(stopped.read()) == KEYS


def test_cure_of_check_works_for_a_path_through_the_directory_itself(stopped: Host) -> None:
    """Such a path, as from `--check ../replica`, leads nowhere once the cure has moved the directory."""
    with stopped.cell():
        directory = directory_of(stopped)
        (directory / "identity").unlink()
        stopped.run_cure(stopped.check(directory / ".." / directory.name).output)
        assert stopped.count_keys(stopped.read()) == KEYS


def test_restore_into_its_directory_advises_no_server(stopped: Host) -> None:
    with stopped.cell():
        directory = directory_of(stopped)
        directory.rename(directory.with_name("old"))
        options = "--listen", f"unix:{directory.with_name('socket')}", "--data-dir", directory
        restore = stopped.run(sys.executable, "-m", "replicas.cli", "--restore", stopped.home / "backup", *options)
        assert restore.code == 0, restore.output
        assert "dthreading-server --listen" not in restore.output
        assert "the next program starts it" in restore.output
        assert stopped.count_keys(stopped.read()) == KEYS_IN_SNAPSHOT


def test_restore_into_its_directory_for_another_address_advises_a_server(stopped: Host) -> None:
    with stopped.cell():
        directory = directory_of(stopped)
        directory.rename(directory.with_name("old"))
        options = "--listen", stopped.address(1), "--data-dir", directory
        restore = stopped.run(sys.executable, "-m", "replicas.cli", "--restore", stopped.home / "backup", *options)
        assert "dthreading-server --listen" in restore.output
