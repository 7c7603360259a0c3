# SPDX-License-Identifier: Apache-2.0
"""Adds the faults in which all disks of a group are slow to those of the public `Nemesis`."""

import random
from typing import ClassVar, Final

from dthreading.testing.groups import Group
from dthreading.testing.nemesis import Nemesis

SLOW_FAILOVER: Final = "slow-failover"
"""The leader is killed while all disks are slow. They stay so until it has a successor, or the strike fails."""

FAILOVER_SYNC_S: Final = (0.6, 1.0)
"""The range of each disk's delay in that strike. Two such syncs take longer than any election timeout."""


class DiskNemesis(Nemesis):
    """A `Nemesis` that also knows `SLOW_FAILOVER`, and delays all syncs by `sync_s` unless a strike delays them."""

    KINDS: ClassVar = (*Nemesis.KINDS, SLOW_FAILOVER)

    _group: Group

    def __init__(self, group: Group, *kinds: str, every: float, lasts: float, seed: int, sync_s: float) -> None:
        super().__init__(group, *kinds, every=every, lasts=lasts, seed=seed)
        self._sync_s = sync_s

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        self._restore_disks()
        try:
            if kind == SLOW_FAILOVER:
                self._fail_over_slowly(rng)
            else:
                super()._strike(kind, rng, seconds)
        finally:
            self._restore_disks()  # also that of a new member

    def _restore_disks(self) -> None:
        for replica in self._group.replicas:
            self._group.slow_disk(replica, self._sync_s)

    def _fail_over_slowly(self, rng: random.Random) -> None:
        group = self._group
        leader = group.wait_until_ready()
        for replica in group.replicas:
            group.slow_disk(replica, rng.uniform(*FAILOVER_SYNC_S))
        group.kill(leader)
        self._struck(f"all disks are slow, and {leader.name}, the leader, is killed")
        try:
            group.wait_until_ready()
        finally:
            self._restore_disks()
            group.start(leader)
