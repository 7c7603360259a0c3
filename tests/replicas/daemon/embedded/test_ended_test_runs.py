# SPDX-License-Identifier: Apache-2.0
"""The embedded group forgets the classes of test runs that have ended."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from dthreading._system.modules.module_names import of_run
from dthreading._system.processes import find
from dthreading.wire.classes.program import Program
from replicas.daemon.embedded import program_lifetimes
from replicas.daemon.embedded.embedded_daemon import OWNER_POLL_S, EmbeddedDaemon
from replicas.machine.log_commands import Define
from tests.replicas.daemon.harness import Running

LATEST = [of_run("/shop", "0.8"), of_run("/shop", "0.9")]
"""No process has the id 0."""


@pytest.fixture
def embedded(start_daemon: Callable[..., Running], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Running:
    monkeypatch.setattr(program_lifetimes, "LATEST_CLASSES_SPARED", len(LATEST))
    return start_daemon("--embedded", str(tmp_path), cls=EmbeddedDaemon)


def namespaces_left(embedded: Running, namespaces: list[str]) -> list[str]:
    """Adds a class to each namespace, and returns those that still have theirs after some polls."""
    core = embedded.daemon.core
    for namespace in namespaces:
        core.submit_own(Define(namespace, 1, Program("shop.Cart", ()).encode(), replaces=True))
    for _ in range(3):
        embedded.loop.advance(OWNER_POLL_S)
    return [namespace for namespace, _ in core.machine.classes.definitions]


def test_classes_of_ended_runs_are_forgotten_except_the_latest(embedded: Running) -> None:
    ended = [of_run("/shop", "0.1"), of_run("/shop", "0.2") + " [cache/]", of_run("/shop", "xdist-1f")]
    assert namespaces_left(embedded, [*ended, *LATEST]) == LATEST


def test_classes_of_programs_and_of_a_running_test_run_are_kept(embedded: Running) -> None:
    kept = ["/shop", of_run("/shop", str(find(os.getpid()))), *LATEST]
    assert namespaces_left(embedded, kept) == kept


def test_classes_of_an_ended_run_are_kept_while_it_has_an_object(embedded: Running) -> None:
    kept = [of_run("/shop", "0.1"), *LATEST]
    embedded.client().acquire("orders", namespace=kept[0])
    assert namespaces_left(embedded, kept) == kept
