# SPDX-License-Identifier: Apache-2.0
"""A client that exceeds its quota gets an error, and other clients are unaffected."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Group, Programs


@pytest.fixture
def narrow(tmp_path: Path) -> Iterator[Programs]:
    """Programs of a group that allows 1 MB in queues and 15 calls per second, which even a busy machine reaches."""
    options = ("--queued-mb-max", "1", "--calls-per-second-max", "15")
    with (
        Cluster(1, memory=True, options=options) as cluster,
        Programs(Group(cluster, "narrow").environment(), tmp_path) as programs,
    ):
        yield programs


def test_client_over_quota_gets_limit_exceeded_and_keeps_holds(narrow: Programs) -> None:
    greedy = narrow(
        """
        from dthreading.errors import LimitExceeded
        items, lock = queue.Queue(name="q"), threading.Lock(name="lock")

        def refused(call, name):
            try:
                while True: call()
            except LimitExceeded as error:
                assert name in str(error), error

        refused(lambda: items.put(bytes(300_000)), "queued_bytes_per_session_max = 524288")
        while not items.empty(): items.get()
        items.put("room again")

        def pair():
            with lock: pass
        refused(pair, "calls_per_second_and_session_max = 15")
        say("locked", lock.locked())
    """
    )
    greedy.ends(says=("locked False",))
