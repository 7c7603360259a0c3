# SPDX-License-Identifier: Apache-2.0
"""The hosts of a plan, selected by the state that each last reported."""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor

from replicas.installing.remote.remote_host import RemoteHost

__all__ = ["Hosts", "in_parallel", "spread_over_zones"]


class Hosts:
    """Selections of the hosts, in the order of the plan. Only `all` includes the hosts whose state is unknown."""

    def __init__(self, hosts: list[RemoteHost]) -> None:
        self.all = hosts

    @property
    def reachable(self) -> list[RemoteHost]:
        return [host for host in self.all if not host.error]

    @property
    def addresses(self) -> list[str]:
        return [host.address for host in self.reachable]

    @property
    def running(self) -> list[RemoteHost]:
        return [host for host in self.reachable if host.facts.is_running]

    @property
    def with_replica(self) -> list[RemoteHost]:
        return [host for host in self.reachable if host.facts.has_data or host.facts.is_running]

    @property
    def query_host(self) -> RemoteHost:
        """The host that runs `dthreading` commands: preferably one that has it installed, and a running replica.

        At least one host must be reachable.
        """
        return max(self.reachable, key=lambda host: (bool(host.facts.version), host.facts.is_running))

    @property
    def any_changed(self) -> bool:
        """Whether this run of `up` has begun to change any host."""
        return any(host.is_changed for host in self.all)

    def at(self, addresses: Container[str]) -> list[RemoteHost]:
        """Returns the hosts whose replicas have these addresses in the plan."""
        return [host for host in self.reachable if host.address in addresses]

    def spares(self, members: Container[str]) -> list[RemoteHost]:
        """Returns the hosts that are not among the addresses `members`, and run no replica."""
        return [host for host in self.reachable if host.address not in members and not host.facts.is_running]


def spread_over_zones(spares: Sequence[RemoteHost], members: Iterable[RemoteHost], count: int) -> list[RemoteHost]:
    """Chooses up to `count` spare hosts, each from the zone that has the fewest members by then."""
    zones = Counter(host.zone for host in members)
    chosen: list[RemoteHost] = []
    for _ in range(min(count, len(spares))):
        candidates = [host for host in spares if host not in chosen]
        best = min(candidates, key=lambda host: zones[host.zone])
        chosen.append(best)
        zones[best.zone] += 1
    return chosen


def in_parallel[T](action: Callable[[RemoteHost], T], hosts: list[RemoteHost]) -> list[T]:
    """Applies `action` to all hosts at once, and returns the results."""
    with ThreadPoolExecutor(len(hosts) or 1) as pool:
        return list(pool.map(action, hosts))
