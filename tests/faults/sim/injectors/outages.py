# SPDX-License-Identifier: Apache-2.0
"""Outages in which clients cannot reach the group for about a lease or longer, with or without being paused."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from tests.faults.sim.injectors.common import Strike, any_client, silence

if TYPE_CHECKING:
    from tests.faults.sim.group.simulation import World

__all__ = ["STRIKES"]


def _span_us(world: World, luck: random.Random) -> int:
    return int(luck.choice((luck.uniform(0.3, 1.0), luck.uniform(0.9, 2.0))) * world.ttl_us)


def _out_of_reach(world: World, luck: random.Random) -> None:
    """No client reaches any replica."""
    silence(world, [client.node for client in world.clients], [*world.hosts], _span_us(world, luck))


def _away(world: World, luck: random.Random) -> None:
    """All replicas stand still."""
    span_us = _span_us(world, luck)
    for host in world.hosts.values():
        host.pause(span_us)


def _both_away(world: World, luck: random.Random) -> None:
    """And so do some clients, each a bit longer or shorter."""
    _away(world, luck)
    for client in world.clients:
        if luck.random() < 0.6:
            client.pause(_span_us(world, luck))


def _lid(world: World, luck: random.Random) -> None:
    """A client loses its connection, finds no other, and soon stands still for longer than its lease."""
    client = any_client(world, luck)
    after_us, span_us = luck.randint(100_000, 500_000), int(luck.uniform(0.8, 1.5) * world.ttl_us)
    if client is None:
        return
    silence(world, [client.node], [*world.hosts], after_us + span_us)
    client.hang_up(silently=luck.random() < 0.5)
    world.later(after_us, client.pause, span_us)


STRIKES: dict[str, tuple[float, Strike]] = {
    "out of reach": (2.0, _out_of_reach),
    "group away": (1.0, _away),
    "both away": (1.5, _both_away),
    "lid": (2.0, _lid),
}
