# SPDX-License-Identifier: Apache-2.0
"""Clients recover from connections that fail silently.

A router drops a connection, a client's host changes its address, or the leader is cut off in one or both
directions. The lease is the maximum, longer than any test may take, so only the connection can reveal a failure.
"""

from dthreading.testing.machines import Machines
from tests.system.machines.group import OperatedGroup

LEASE_S = 3600

TURNS = """
import logging, sys
logging.basicConfig()
import dthreading
lock = dthreading.Lock(name="orders")
for _ in sys.stdin:
    with lock:
        print("has it", flush=True)
        sys.stdin.readline()
    print("gave it back", flush=True)
"""


def test_dead_connection_is_detected_long_before_lease_expires(machines: Machines) -> None:
    """This holds for active and for waiting clients, and between idle replicas."""
    group = OperatedGroup(machines)
    group.start()
    clients = [group.client(name) for name in ("one", "two")]
    one, two = (client.start("python", "-c", TURNS, env={"DTHREADING_LEASE": str(LEASE_S)}) for client in clients)

    def move() -> None:
        for number, client in enumerate(clients, 1):
            client.host.move(f"10.77.1.{number}")

    def silence() -> None:
        group.leader().host.cut(arriving=False)

    def cut() -> None:
        machines.network.mend()
        group.leader().cut()

    one.send()
    one.wait_for("has it")
    two.send()
    group.leader()
    machines.network.delay(0.010)
    for lose in (machines.network.forget, move, silence, cut):
        lose()
        one.send()
        one.wait_for("gave it back")
        two.wait_for("has it")
        one.send()
        one, two = two, one
    warnings = (one.stderr + two.stderr).splitlines()
    assert all(line.startswith("WARNING:dthreading:no replica has answered for ") for line in warnings), warnings
