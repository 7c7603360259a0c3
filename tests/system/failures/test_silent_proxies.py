# SPDX-License-Identifier: Apache-2.0
"""Replicas behind TCP proxies replace the connections that have died without being closed."""

import sys
from collections.abc import Iterator

import pytest

from tests.silent_proxy import ProxiedGroup

pytestmark = [pytest.mark.deep, pytest.mark.skipif(sys.platform != "linux", reason="the sites need SO_REUSEPORT")]


@pytest.fixture
def proxied() -> Iterator[ProxiedGroup]:
    with ProxiedGroup(3, memory=True) as group:
        group.wait_until_linked()
        yield group


def links_made(group: ProxiedGroup) -> list[int]:
    return [replica.log().count("linked to replica") for replica in group.replicas]


def wait_for_new_links(group: ProxiedGroup, before: list[int]) -> None:
    group.until(lambda: all(now >= former + 2 for now, former in zip(links_made(group), before, strict=True)))
    group.wait_until_linked()


def test_group_recovers_after_all_its_links_have_gone_silent(proxied: ProxiedGroup) -> None:
    before = links_made(proxied)
    for proxy in proxied.proxies:
        proxy.silence()
    wait_for_new_links(proxied, before)
    assert all("the link was silent" in replica.log() for replica in proxied.replicas)


def test_group_recovers_after_its_proxies_have_swallowed_the_tls_handshakes(proxied: ProxiedGroup) -> None:
    before = links_made(proxied)
    expected = {proxy: proxy.connections + 2 for proxy in proxied.proxies}
    for proxy in proxied.proxies:
        proxy.swallows = True
        proxy.cut()
    proxied.until(lambda: all(proxy.connections >= count for proxy, count in expected.items()))
    for proxy in proxied.proxies:
        proxy.swallows = False
    wait_for_new_links(proxied, before)
