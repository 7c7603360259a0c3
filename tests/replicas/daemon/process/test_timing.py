# SPDX-License-Identifier: Apache-2.0
"""The histogram of durations, and the sampling of commands."""

from types import SimpleNamespace
from typing import Any

import pytest

from replicas.daemon.process.clocks import BOUNDS_S, PAUSE_S, Durations, Stopwatch
from tests.replicas.daemon.harness import ManualLoop


def replica_with(*pending: bytes) -> Any:
    return SimpleNamespace(clients=SimpleNamespace(pending=pending))


@pytest.mark.parametrize(
    ("took_s", "bucket"), [(0.0, 0), (BOUNDS_S[3], 3), (BOUNDS_S[3] * 1.01, 4), (BOUNDS_S[-1] + 1, len(BOUNDS_S))]
)
def test_duration_is_counted_at_first_bound_it_does_not_exceed(took_s: float, bucket: int) -> None:
    durations = Durations()
    durations.add(took_s)
    durations.add(took_s)
    assert (durations.counts[bucket], sum(durations.counts), durations.sum_s) == (2, 2, 2 * took_s)


def test_stopwatch_times_command_until_it_is_applied(loop: ManualLoop) -> None:
    stopwatch = Stopwatch(loop, runs=True)
    loop.advance(100)
    stopwatch.on_command(replica_with(b"put"), b"put")
    loop.advance(2)
    stopwatch.on_applied(replica_with(b"put"))
    assert (stopwatch.elapsed_s, stopwatch.took.sum_s) == (2, 0)
    loop.advance(1)
    stopwatch.on_applied(replica_with(b"another"))
    assert (stopwatch.elapsed_s, stopwatch.took.sum_s) == (0, 3)


def test_stopwatch_pauses_between_samples(loop: ManualLoop) -> None:
    stopwatch = Stopwatch(loop, runs=True)
    stopwatch.on_command(replica_with(b"put"), b"put")
    stopwatch.on_applied(replica_with())
    assert not stopwatch.is_armed
    loop.advance(PAUSE_S)
    assert stopwatch.is_armed


def test_stopwatch_skips_command_that_was_answered_at_once(loop: ManualLoop) -> None:
    stopwatch = Stopwatch(loop, runs=True)
    stopwatch.on_command(replica_with(), b"put")
    stopwatch.on_applied(replica_with())
    assert stopwatch.is_armed
    assert not any(stopwatch.took.counts)
