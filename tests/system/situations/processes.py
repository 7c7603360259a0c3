# SPDX-License-Identifier: Apache-2.0
"""The test's part in the situations that need a process. All subjects share that process, which runs `child`."""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from tests.cluster import ROOT, Cluster
from tests.system import programs
from tests.system.programs import Program, Programs, temporary_home, unconfigured_environment
from tests.system.situations.table import Subject

LONG_LEASE_S = 300
"""For a process whose session must not end, however long other greenlets or a busy machine keep it from running."""
SHORT_LEASE_S = 5
"""For the process that is paused."""


@contextlib.contextmanager
def _child(start: Programs, situation: str, subjects: list[Subject], lease_s: int = LONG_LEASE_S) -> Iterator[Program]:
    arguments = ["-m", "tests.system.situations.child", situation, *map(str, subjects)]
    child = start.run(arguments, situation, PYTHONPATH=ROOT, DTHREADING_LEASE=lease_s, DTHREADING_PATIENCE=lease_s)
    try:
        with mock.patch.object(programs, "PATIENCE_S", LONG_LEASE_S):  # its first line follows a thousand objects
            yield child
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)  # with its own children


@contextlib.contextmanager
def _embedded_group() -> Iterator[Programs]:
    with (
        temporary_home() as home,
        Programs(unconfigured_environment(home, DTHREADING_NAMESPACE="table"), home) as start,
    ):
        yield start


def _reports(child: Program, subjects: list[Subject]) -> dict[str, list[str]]:
    """Read the failures of each subject. If the child ends or hangs, that is the failure of all that are left."""
    found = {}
    try:
        for _ in subjects:
            label, failures = json.loads(child.hears())
            found[label] = failures
    except AssertionError as error:
        return {str(subject): [str(error)] for subject in subjects} | found
    return found


def in_child(situation: str, subjects: list[Subject]) -> dict[str, list[str]]:
    with _embedded_group() as start, _child(start, situation, subjects) as child:
        return _reports(child, subjects)


def beside_server(situation: str, subjects: list[Subject]) -> dict[str, list[str]]:
    """As `in_child`, with a server. A pause needs one: the embedded group keeps a living process's session."""
    with _servers(1) as (_, start), _child(start, situation, subjects) as child:
        return _reports(child, subjects)


def pause(subjects: list[Subject]) -> dict[str, list[str]]:
    with _servers(1) as (_, start), _child(start, "pause", subjects, SHORT_LEASE_S) as child:
        child.hears("ready")
        child.stop()
        start("threading.Lock(name='pause').acquire()").ends()  # which it gets when the child's session has expired
        child.go_on()
        child.tell()
        return _reports(child, subjects)


@contextlib.contextmanager
def _servers(count: int) -> Iterator[tuple[Cluster, Programs]]:
    with (
        Cluster(count, memory=True) as cluster,
        Programs(cluster.client_environment(), Path(cluster.directory)) as start,
    ):
        for name in ("Shelf", "Stock"):
            add_class = ["-m", "dthreading.commands", "objects", "add", f"tests.system.situations.shelf:{name}"]
            adding = start.run(add_class, PYTHONPATH=ROOT)
            adding.hears()
            adding.ends()
        yield cluster, start


def failover(subjects: list[Subject]) -> dict[str, list[str]]:
    with _servers(3) as (cluster, start), _child(start, "failover", subjects) as child:
        child.hears("ready")
        leader = cluster.leader()
        cluster.pause(leader)
        child.tell()
        child.hears("begun")
        cluster.kill(leader)
        return _reports(child, subjects)
