# SPDX-License-Identifier: Apache-2.0
"""The nodes of each subdomain, by their type. A name without "openreplica" in it lies below openreplica.org."""


class NameserverCoord:
    def __init__(self) -> None:
        self.domains: dict[str, dict[int, set[str]]] = {}

    def addnodetosubdomain(self, subdomain: str, nodetype: int, node: str) -> None:
        self.domains.setdefault(_full(subdomain), {}).setdefault(int(nodetype), set()).add(node)

    def delnodefromsubdomain(self, subdomain: str, nodetype: int, node: str) -> bool:
        """Removes a node. Returns False if it was not there."""
        nodes = self.domains.get(_full(subdomain), {}).get(int(nodetype), set())
        was_there = node in nodes
        nodes.discard(node)
        return was_there

    def delsubdomain(self, subdomain: str) -> bool:
        """Removes a subdomain. Returns False if it was not there."""
        return self.domains.pop(_full(subdomain), None) is not None

    def updatesubdomain(self, subdomain: str, nodes: dict[int, set[str]]) -> None:
        self.domains[_full(subdomain)] = {int(nodetype): set(some) for nodetype, some in nodes.items()}

    def getnodes(self, subdomain: str) -> dict[int, set[str]]:
        return self.domains[_full(subdomain)]

    def getsubdomains(self) -> list[str]:
        return [domain.partition(".")[0] for domain in self.domains]

    def getdomains(self) -> list[str]:
        return [*self.domains]

    def __str__(self) -> str:
        return str(self.domains)


def _full(subdomain: str) -> str:
    return subdomain if "openreplica" in subdomain else f"{subdomain}.openreplica.org."
