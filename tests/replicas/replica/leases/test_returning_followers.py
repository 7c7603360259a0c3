# SPDX-License-Identifier: Apache-2.0
"""When a leader holds back the calls of followers, to answer them together."""

from dthreading.wire.messages import Call
from replicas.replica.leases.leader_tasks import PendingRead
from replicas.replica.leases.reads import GATHERED_MIN, ReturningWatchers

READING = PendingRead(connection=1, call=Call(1, 0, 1, 1, "follow", (), False), body=b"", slot=1)


def test_followers_are_expected_until_a_tick_passes_without_any() -> None:
    """Followers that have gone must not delay later calls."""
    followers = ReturningWatchers()
    followers.expected = 10 * GATHERED_MIN
    assert followers.tick() == []
    for _ in range(2):
        assert followers.add(READING) == []
        assert followers.tick() == [READING]
    assert followers.tick() == []
    assert followers.add(READING) == [READING]
