# SPDX-License-Identifier: Apache-2.0
"""Which servers are queried for their group before the first session opens."""

import pytest

from dthreading._client.discovery.endpoints import GroupCheck
from dthreading._client.settings.config import Settings
from dthreading.wire.messages import Welcome


@pytest.mark.parametrize(
    ("configured", "advertised"),
    [("localhost:{}", "127.0.0.1:{}"), ("localhost:{}", "[::1]:{}"), ("127.0.0.1:{}", "localhost:{}")],
)
def test_local_aliases_of_members_need_no_group_check(configured: str, advertised: str) -> None:
    """No server is queried, so the first call is not delayed."""
    settings = Settings(servers=tuple(configured.format(port) for port in (1, 2, 3)), namespace="")
    welcome = Welcome("group", 1, "", tuple(advertised.format(port) for port in (1, 2, 3)))
    one_group = GroupCheck(settings, lambda: None)
    assert not one_group.start(settings.servers[0], welcome, (), 0.0)
    assert not one_group.is_waiting
