# SPDX-License-Identifier: Apache-2.0
"""Users' classes where the client, the replica and the replica's workers are of different releases."""

from __future__ import annotations

from pathlib import Path

from replicas.classes import host_process, worker_process
from tests.command_runner import run
from tests.system.released import revisions
from tests.system.released.test_mixed_versions import group

CALLS = """
import asyncio
from dthreading.errors import ClassMismatch
from dthreading.objects import awaited, named, replicated

@replicated
class Box:
    def size(self):
        return 0

async def from_coroutine():
    await awaited(named("other box", Box)).size()

for call in named("box", Box).size, lambda: asyncio.run(from_coroutine()):
    try:
        call()
    except ClassMismatch as error:
        print(error)
"""


def test_group_without_classes_raises_class_mismatch(first_release: Path, tmp_path: Path) -> None:
    script = tmp_path / "boxes.py"
    script.write_text(CALLS)
    with group(first_release, memory=True) as cluster:
        done = run([str(script)], cluster.client_environment(**revisions.environment(revisions.ROOT)))
    assert done.stdout.count("the group does not know the class") == 2, done.stderr


def test_worker_keeps_the_name_that_running_replicas_of_0_2_start() -> None:
    assert host_process.main is worker_process.main
