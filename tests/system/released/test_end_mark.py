# SPDX-License-Identifier: Apache-2.0
"""An upgrade starts the embedded group, whatever end mark the previous release has left."""

import signal
from pathlib import Path

import pytest

from tests.system.programs import Programs, end_embedded, temporary_home, unconfigured_environment
from tests.system.released import revisions

APPEND = """
    jobs = queue.Queue(name="jobs")
    jobs.put("job")
    say(jobs.qsize())
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_embedded_group_starts_after_upgrade(tmp_path: Path, previous_release: Path, number: int) -> None:
    with (
        temporary_home() as home,
        Programs(unconfigured_environment(home, DTHREADING_NAMESPACE="ours"), tmp_path) as programs,
    ):
        for size, tree in enumerate((previous_release, revisions.ROOT, revisions.ROOT), 1):
            programs(APPEND, **revisions.environment(tree)).ends(says=(str(size),))
            end_embedded(home, number)
        (log,) = home.glob(".local/state/dthreading/*/log")
        assert "damaged" not in log.read_text()
