# SPDX-License-Identifier: Apache-2.0
"""The nemesis test with a TCP proxy in front of each replica, whose connections die without being closed."""

import random
from pathlib import Path
from typing import Any, ClassVar, Final

from dthreading.testing.nemesis import Striker
from tests.faults.nemesis.harness import LEASE_S, Fire
from tests.silent_proxy import LINKED, ProxiedGroup, link_events

SILENT_PROXIES: Final = "silent-proxies"
"""Some proxies' connections go silent, and new ones may be swallowed for a while. The replicas must link again."""

RELINK_S: Final = 180.0
"""How long that may take. Links that keep dying are given more and more time, up to about a minute."""


class ProxyNemesis(Striker):
    """Strikes the proxies of a group. It never closes a silent connection, so only the replicas can recover."""

    KINDS: ClassVar = (SILENT_PROXIES,)

    def __init__(self, group: ProxiedGroup, seed: int) -> None:
        super().__init__(SILENT_PROXIES, every=3 * LEASE_S, lasts=3 * LEASE_S, seed=seed)
        self._group = group

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        group = self._group
        group.wait_until_linked()
        victims = rng.sample(group.replicas, rng.randint(1, len(group.replicas)))
        before = self._links_made(victims)
        swallows = rng.random() < 0.5
        for victim in victims:
            victim.site.proxy.swallows = swallows
            victim.site.proxy.silence()
        names = ", ".join(victim.name for victim in victims)
        self._struck(f"the proxies of {names} go silent" + (f", and swallow for {seconds:.2f} s" if swallows else ""))
        self._ending.wait(seconds)
        for victim in victims:
            victim.site.proxy.swallows = False
        group.until(lambda: all(count > before[link] for link, count in self._links_made(victims).items()), RELINK_S)

    def _links_made(self, victims: list[Any]) -> dict[tuple[str, str], int]:
        """Return how often each replica has linked to each of these."""
        return {
            (replica.name, victim.name): link_events(replica, victim).count(LINKED)
            for replica in self._group.replicas
            for victim in victims
            if victim is not replica
        }


class ProxiedFire(Fire):
    """One run of the nemesis test on this machine, in which clients also go through the proxies."""

    def __init__(self, folder: Path, size: int, seed: int) -> None:
        super().__init__(folder, size, (SILENT_PROXIES,), seed, machines=False)

    def make_group(self) -> ProxiedGroup:
        return ProxiedGroup(self.size, directory=self.folder / "group")

    def make_nemesis(self) -> Striker:
        assert isinstance(self.group, ProxiedGroup)
        return ProxyNemesis(self.group, int(self.seed))
