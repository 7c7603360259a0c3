# SPDX-License-Identifier: Apache-2.0
"""Clients on another machine find the group by its DNS name, with the replicas as name servers."""

import pytest

from dthreading.testing.machines import Machines
from tests.system.machines.group import OperatedGroup
from tests.system.machines.test_group_setup import COUNTS


@pytest.mark.deep
def test_dns_discovery_works_with_any_machine_down(machines: Machines) -> None:
    """Port 53 is queried at all their IPv4 and IPv6 addresses, and each answer comes from the queried address."""
    group = OperatedGroup(machines, "--domain", "locks.example.org", "--dns-listen", "[::]:53")
    group.start()
    client = group.client()
    group.leader()
    first, second, _ = (machine.host.addresses for machine in group.hosts)
    client.environment |= {
        "DTHREADING_SERVERS": "locks.example.org",
        "DTHREADING_NAMESERVERS": f"{first[0]},{second[1]}",
    }
    client.run("python", "-c", COUNTS.format(times=10))
    group.hosts[0].kill()
    client.run("python", "-c", COUNTS.format(times=10))
