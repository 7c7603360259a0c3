# SPDX-License-Identifier: Apache-2.0
"""The expiry times of a container's entries."""

from replicas.objects.clock import SOON
from replicas.objects.large_collections import Expiry


def test_entries_expire_in_the_order_of_their_latest_times() -> None:
    expiry = Expiry()
    for serial, ttl_us in ((1, 30), (2, 20), (3, 10), (4, 10)):
        expiry.set(serial, ttl_us)
    expiry.start(100, 3)
    assert expiry.alarm_us == SOON
    expiry.set(3, None)
    expiry.start(115, 3)
    assert (expiry.alarm_us, expiry.expired(129, 9), expiry.expired(130, 1)) == (120, [2, 4], [2])
    assert (expiry.count_expired(130), expiry.has_expired(3, 130)) == (3, False)
