# SPDX-License-Identifier: Apache-2.0
"""Temporary objects, and those opened without arguments, beside clients and replicas of the previous release."""

from pathlib import Path

import pytest

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group
from tests.system.released.revisions import ROOT

NEW = """
    import pickle
    jobs, scratch = queue.Queue(name="jobs"), queue.Queue(3, name="scratch", temporary=True)
    permits, lock = threading.Semaphore(name="permits"), threading.Lock(name="lock", temporary=True)
    jobs.put("job"), scratch.put("note")
    with permits, lock:
        say(pickle.dumps((scratch, permits, lock)).hex())
        told()
"""
OLD = """
    import pickle
    scratch, permits, lock = pickle.loads(bytes.fromhex(sys.argv[1]))
    say(queue.Queue(name="jobs").get(), scratch.get(), permits.acquire(False), lock.locked())
"""


@pytest.mark.parametrize("is_group_old", [True, False])
def test_both_releases_share_objects(previous_release: Path, tmp_path: Path, is_group_old: bool) -> None:
    with (
        group(previous_release if is_group_old else ROOT, 1) as cluster,
        Programs(cluster.client_environment(), tmp_path) as programs,
    ):
        new = programs(NEW, **revisions.environment(ROOT))
        programs(OLD, new.hears(), **revisions.environment(previous_release)).ends(says=("job note False True",))
        new.tell()
        new.ends()
