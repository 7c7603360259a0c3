# SPDX-License-Identifier: Apache-2.0
"""The table of faults for a server without other members: it has all its data, warns, or exits and names a cure."""

import shlex
from collections.abc import Callable, Iterator

import pytest

from tests.system.damage.faults import ALL, END_OF_LOG, Fault
from tests.system.damage.host import SMALL_SEGMENTS, Host, new_host, outcome_of_cure, outcome_of_start


def options(host: Host) -> list[object]:
    return ["--listen", host.address(1), "--data-dir", host.directory(1)]


def prepared(*, is_killed: bool) -> Iterator[Host]:
    with new_host() as host:
        server = host.serve(*options(host), program=SMALL_SEGMENTS)
        assert server.has_started()
        host.write_snapshot(host.directory(1), host.address(1))
        host.write_rest(killing=[server] if is_killed else [], servers=host.address(1))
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


def outcome(host: Host, fault: Fault) -> str:
    with host.cell():
        fault.apply(host.directory(1))
        check = host.check(host.directory(1))
        server = host.serve(*options(host))
        if server.has_started():
            return outcome_of_start(fault, check, host.count_keys(host.read(host.address(1))), server.log.read_text())
        report = host.run_cure(server.log.read_text())
        _, is_new, printed_start = report.partition("Start it:\n")
        next_options = shlex.split(printed_start.splitlines()[0])[1:] if is_new else options(host)
        assert host.serve(*next_options).has_started()
        return outcome_of_cure(fault, check, host.count_keys(host.read(host.address(1))), report)


@pytest.mark.parametrize("fault", ALL, ids=str)
def test_fault_after_kill(killed: Host, fault: Fault, record_property: Callable[[str, str], None]) -> None:
    record_property("outcome", outcome(killed, fault))


@pytest.mark.parametrize("fault", END_OF_LOG, ids=str)
def test_fault_after_clean_stop(stopped: Host, fault: Fault, record_property: Callable[[str, str], None]) -> None:
    result = outcome(stopped, fault)
    assert result.startswith("refuses")
    record_property("outcome", result)
