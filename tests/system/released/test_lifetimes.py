# SPDX-License-Identifier: Apache-2.0
"""Unnamed and private objects beside clients and replicas of the previous release."""

from pathlib import Path

import pytest

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.groups import group
from tests.system.released.revisions import ROOT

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
