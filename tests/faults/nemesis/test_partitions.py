# SPDX-License-Identifier: Apache-2.0
"""A real client is served, and keeps its lock, while a partial partition lasts for longer than its lease."""

import os
import random
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from dthreading.testing.machines import MachineGroup
from dthreading.testing.machines.group import PORT
from dthreading.testing.nemesis import NEMESES
from dthreading.testing.pipes import TEXT_PIPES
from tests.faults.nemesis.harness import have_machines, reaching_only

pytestmark = pytest.mark.deep

CLIENT = """
import sys, time
import dthreading
from dthreading._client.transport import runtime

hits = dthreading.Dict(name="hits")
with dthreading.Lock(name=sys.argv[1]):
    print("holds", flush=True)
    input()
    until = time.monotonic() + 1.1 * runtime.client().settings.lease
    links = set()
    while time.monotonic() < until:
        hits["last"] = 0
        links.add(runtime.client()._service.dialer.link)
        time.sleep(0.2)
print("connections:", len(links - {None}))
"""


@pytest.fixture(scope="module")
def group() -> Iterator[MachineGroup]:
    if not have_machines():
        pytest.skip("this system has no network namespaces")
    with MachineGroup(5) as made:
        yield made


def connections_during(group: MachineGroup, name: str, fault: Callable[[], Any]) -> int:
    """Run a client on a new machine through the fault, and return on how many connections its calls were answered."""
    group.wait_until_ready()
    environment = {**os.environ, **group.environment()}
    with group.machine(name).start(sys.executable, "-c", CLIENT, name, env=environment, **TEXT_PIPES) as client:
        try:
            assert client.stdout is not None
            assert client.stdout.readline() == "holds\n"
            with fault():
                output, _ = client.communicate("\n", timeout=120)
        finally:
            client.kill()
    assert output.startswith("connections:"), "the client has failed"
    return int(output.split()[1])


@pytest.mark.parametrize("kind", ["bridge", "ring", "star"])
def test_client_is_served_during_partition_of_replicas(group: MachineGroup, kind: str) -> None:
    assert connections_during(group, kind, lambda: NEMESES[kind](group, random.Random(0)))


def test_client_that_reaches_one_follower_stays_there(group: MachineGroup) -> None:
    """The follower is the last that the client tries."""
    leader = group.wait_until_ready()
    follower = [replica for replica in group.replicas if replica is not leader][-1]
    assert connections_during(group, "far", lambda: reaching_only(group, "far", follower)) == 1


@pytest.mark.skipif(not shutil.which("ip"), reason="needs iproute2")
def test_follower_that_cannot_dial_its_peers_serves_its_client(group: MachineGroup) -> None:
    """A firewall lets connections to it pass, but none from it."""
    leader = group.wait_until_ready()
    follower = next(replica for replica in group.replicas if replica is not leader)
    rule = ("ipproto", "tcp", "dport", str(PORT), "prohibit")

    @contextmanager
    def fault() -> Iterator[None]:
        follower.site.host.run("ip", "rule", "add", *rule)
        with reaching_only(group, "near", follower):
            yield
        assert "no link to replica" in follower.log()
        follower.site.host.run("ip", "rule", "del", *rule)

    assert connections_during(group, "near", fault) == 1
