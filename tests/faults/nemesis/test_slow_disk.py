# SPDX-License-Identifier: Apache-2.0
"""The slow-disk nemesis delays a replica's writes by the given time, until it is healed."""

import time

from dthreading._client.session.calls import READ, RELEASE, TRY_ACQUIRE, Target
from dthreading._client.settings import config
from dthreading._client.transport.client import Client
from dthreading.testing.groups import Group

DELAY_S = 0.3


def test_slow_disk_delays_each_write() -> None:
    with Group(1) as group:
        group.wait_until_ready()
        client = Client(config.Settings(servers=(group.address,), secret=group.terms.secret_file))
        lock = Target("", "orders", "Lock", (), 0)
        client.call(lock, "locked", (), READ)
        group.slow_disk("r1", DELAY_S)
        began = time.monotonic()
        fence = client.call(lock, "acquire", (False, 1), TRY_ACQUIRE).value
        assert time.monotonic() - began >= DELAY_S
        group.slow_disk("r1", 0)
        client.call(lock, "release", (fence,), RELEASE)
        client.close()
        assert not [*group.directory.glob("*.delay")]
