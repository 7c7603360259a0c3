# SPDX-License-Identifier: Apache-2.0
"""Unnamed and private objects beside clients and replicas of the previous release."""

from __future__ import annotations

import pickle
from pathlib import Path

import pytest

from dthreading.wire.messages import Lifetime
from tests.replicas.machine.harness import bench_of
from tests.replicas.machine.test_lifetimes import Process, died, finish, took_a_task
from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.revisions import ROOT
from tests.system.released.test_mixed_versions import group

COUNT = """
    import pickle
    runs = threading.Value(0)
    if sys.argv[1:]:
        say(runs.change(lambda n: n + 1), pickle.loads(bytes.fromhex(sys.argv[1]))["a"])
    else:
        runs.value = 1
        results = threading.Manager().dict(a="shared")
        say(pickle.dumps(results).hex())
        told()
"""

REPLAY = """
    import pickle
    from replicas.machine.core import Machine
    with open("log", "rb") as file: start, entries = pickle.load(file)
    machine = Machine.restore([start])
    for entry in entries:
        machine.apply(entry)
    say(machine.dump().hex())
"""


@pytest.mark.parametrize("is_group_old", [True, False])
def test_both_releases_share_objects(previous_release: Path, tmp_path: Path, is_group_old: bool) -> None:
    with (
        group(previous_release if is_group_old else ROOT, 1) as cluster,
        Programs(cluster.client_environment(), tmp_path) as programs,
    ):
        new = programs(COUNT, script="count", **revisions.environment(ROOT))
        programs(COUNT, new.hears(), script="count", **revisions.environment(previous_release)).ends(says=("2 shared",))
        new.tell()
        new.ends()


@pytest.mark.parametrize(("release", "version"), [("fourth", 4), ("fifth", 5)])
def test_log_of_released_version_leads_to_the_same_state(unpacked, release: str, version: int, tmp_path: Path) -> None:
    bench = bench_of(version)
    start, first = bench.machine.dump(), len(bench.log)
    for _ in range(2):
        finish(bench)
        process = Process(bench, "process")
        process.unnamed().put(False, b"item")
        process.private(create=True, owner="manager", is_outlived=True).put(False, b"item")
        died(process.client)
        bench.expire(took_a_task(bench, Lifetime.AUTOMATIC))
        if process.client.id in bench.machine.sessions:  # version 4 ignores its death
            bench.expire(process.client)
    (tmp_path / "log").write_bytes(pickle.dumps((start, bench.log[first:])))
    with Programs(revisions.environment(unpacked(revisions.RELEASES[release])), tmp_path) as programs:
        programs(REPLAY).ends(says=(bench.machine.dump().hex(),))
