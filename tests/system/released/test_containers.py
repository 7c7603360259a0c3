# SPDX-License-Identifier: Apache-2.0
"""Released replicas have no containers."""

from __future__ import annotations

from pathlib import Path

from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.test_mixed_versions import group

PROGRAM = """
    try:
        threading.Dict(a=bytes(2000), name="jobs")["a"]
    except TypeError as error:
        say(error)
    say(threading.Lock(name="orders").acquire())
"""


def test_dict_on_old_replicas_says_what_to_upgrade(release_0_1: Path, tmp_path: Path) -> None:
    with group(release_0_1, memory=True) as cluster:
        environment = cluster.client_environment() | revisions.environment(revisions.ROOT)
        with Programs(environment, tmp_path) as start:
            said = "Dict 'jobs': the group has this kind once all its replicas are of version 0.3.0 or later"
            start(PROGRAM, DTHREADING_LEASE=120).ends(says=(said, "True"))
