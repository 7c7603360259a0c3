# SPDX-License-Identifier: Apache-2.0
"""What a replica under a memory limit logs, reports and refuses, with and without `--total-mb-max`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from unittest import mock

import pytest

from dthreading.wire.admin.problems import Problem, ProblemKind, problems_of
from dthreading.wire.messages import Keepalive
from replicas.daemon import memory_advice
from replicas.daemon.process.memory_limit import DISKLESS_FACTOR, GROUP_FACTOR, MB, RESERVED_MB, SINGLE_FACTOR
from replicas.daemon.settings.options import parse
from tests.replicas.daemon.harness import Running

Start = Callable[..., Running]


@pytest.fixture
def start(start_daemon: Start, monkeypatch: pytest.MonkeyPatch) -> Start:
    """Starts a daemon whose memory limit fits 2 MiB of data."""
    monkeypatch.setattr(memory_advice, "memory_limit_mb", lambda: RESERVED_MB + 2 * DISKLESS_FACTOR)
    return start_daemon


def queue_of(running: Running) -> Callable[..., object]:
    client = running.client()
    client.write(Keepalive(client.session, 1))
    handle = client.attach("SimpleQueue", "jobs")
    return lambda operation, *arguments: client.call(handle, operation, True, *arguments)


def problems(running: Running) -> list[Problem]:
    return list(problems_of(running.operator().query("status"), 0))


def test_quotas_above_limit_get_one_warning_with_value(start: Start, logged: list[str]) -> None:
    start()
    (warning,) = [line for line in logged if line.startswith("WARNING")]
    assert warning.endswith("start it with --total-mb-max 2")


@pytest.mark.parametrize(
    ("members", "factor"), [((1,), SINGLE_FACTOR), ((1, 2, 3), GROUP_FACTOR), ((2,), GROUP_FACTOR)]
)
def test_advice_for_replica_with_disk_depends_on_whether_it_is_the_only_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: tuple[int, ...], factor: int
) -> None:
    monkeypatch.setattr(memory_advice, "memory_limit_mb", lambda: RESERVED_MB + 100 * factor)
    advice = memory_advice.MemoryAdvice(parse([f"--data-dir={tmp_path}"], {}))
    core = mock.Mock()
    core.paxos.replica, core.paxos.configuration.ids = 1, members
    core.machine.registry.total.bytes = 1000 * MB
    assert advice.facts(core) == {"advised_total_mb": 100}


@pytest.mark.parametrize("option", ["--total-mb-max=2", "--total-mb-max=0", "--queued-mb-max=2"])
def test_total_or_small_quota_gets_no_warning(start: Start, logged: list[str], option: str) -> None:
    start(option)
    assert not [line for line in logged if line.startswith("WARNING")]


def test_data_without_option_is_reported_but_accepted(start: Start) -> None:
    running = start()
    call = queue_of(running)
    call("put", bytes(MB))
    assert not problems(running)
    call("put", bytes(3 * MB // 4))
    (problem,) = problems(running)
    assert problem.kind is ProblemKind.MEMORY_NEARLY_FULL
    assert "--total-mb-max 2" in problem.text
    assert [call("put", bytes(MB)) for _ in range(2)] == [None, None]
    for _ in range(3):
        call("get")
    assert not problems(running)


def test_data_with_option_is_reported_and_refused(start: Start) -> None:
    running = start("--total-mb-max=2")
    call = queue_of(running)
    call("put", bytes(2 * MB))
    (problem,) = problems(running)
    assert problem.kind is ProblemKind.QUOTA_NEARLY_USED
    assert problem.text.endswith("The largest objects in namespace 'test' are 'jobs'")
    code, message, _ = call("put", b"more")
    assert code == "limit"
    assert "--total-mb-max" in message
