# SPDX-License-Identifier: Apache-2.0
"""A group on three machines, and clients on others: hosts are cut off, die, and come back."""

from dthreading.testing.machines import Machines
from tests.system.machines.group import OperatedGroup, until_well

COUNTS = """
import dthreading
lock = dthreading.Lock(name="orders")
for _ in range({times}):
    with lock:
        pass
print(lock.fence or "done", flush=True)
"""


def test_group_setup_on_three_empty_hosts_over_ipv6(machines: Machines) -> None:
    """This goes from three empty hosts to the first lock. It uses IPv6, since all other groups here use IPv4."""
    group = OperatedGroup(machines)
    group.servers = ",".join(f"[{machine.host.addresses[1]}]:7450" for machine in group.hosts)
    group.start()
    client = group.client()
    client.run("python", "-c", COUNTS.format(times=10))
    until_well(client)
    assert client.run("dthreading", "status").stdout.count(" follower ") == 2
    machines.network.delay(0.050)
    # One attempt gets less time than it needs.
    client.run("python", "-c", COUNTS.format(times=1), env={"DTHREADING_LEASE": "2"})
