# SPDX-License-Identifier: Apache-2.0
"""Ids and verdicts on a group whose machine version lacks them."""

from __future__ import annotations

import pytest

from tests.system.programs import Programs, temporary_home, unconfigured_environment
from tests.system.released import revisions
from tests.system.released.groups import group

pytestmark = pytest.mark.deep

USES = """
    import dthreading.asyncio as asyncio

    jobs, awaited = queue.Queue(name="jobs"), asyncio.Queue(name="jobs")
    jobs.put("plain")

    def put():
        jobs.put("labelled", id="a")

    def transact():
        with threading.Transaction() as t:
            t.put(jobs, "labelled", id="a")

    def postpone():
        with jobs.task():
            raise queue.Postpone(0)

    async def transact_awaited():
        async with threading.Transaction() as t:
            t.put(awaited, "labelled", id="a")

    async def postpone_awaited():
        async with awaited.task():
            raise queue.Postpone(0)

    try:
        if coroutine := globals()[told()]():
            asyncio.run(coroutine)
        say("done")
    except TypeError as error:
        say("refused" if "upgrade" in str(error) else error)
    say(jobs.get(timeout=60), jobs.qsize())
"""

QUEUED_AFTER = {"put": 1, "transact": 1, "transact_awaited": 1, "postpone": 0, "postpone_awaited": 0}


def test_previous_release_refuses_with_the_cure_and_loses_no_item(previous_release, tmp_path):
    with group(previous_release, 1) as cluster, Programs(cluster.client_environment(), tmp_path) as programs:
        for use in QUEUED_AFTER:
            program = programs(USES, **revisions.environment(revisions.ROOT))
            program.tell(use)
            program.hears("refused")
            program.hears("plain 0")


@pytest.mark.parametrize("use", QUEUED_AFTER)
def test_first_use_upgrades_the_embedded_group(use, tmp_path):
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as programs:
        program = programs(USES, **revisions.environment(revisions.ROOT))
        program.tell(use)
        program.hears("done")
        program.hears(f"plain {QUEUED_AFTER[use]}")
