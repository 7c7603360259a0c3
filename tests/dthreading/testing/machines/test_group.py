# SPDX-License-Identifier: Apache-2.0
"""What only a group on machines does. What it shares with `Group` is tested for both in groups/test_group.py."""

import sys

import pytest

from dthreading.testing.machines import MachineGroup
from tests.pytest_runs import require_machines

pytestmark = pytest.mark.deep

CONNECT = "import socket, sys; socket.create_connection(sys.argv[1].split(':'), float(sys.argv[2]))"


@pytest.fixture(scope="module")
def group():
    require_machines()
    with MachineGroup(1) as made:
        yield made


def test_partition_cuts_off_client_until_healed(group):
    client = group.machine("client")
    group.partition([["client"], group.replicas])
    assert client.run(sys.executable, "-c", CONNECT, group.address, "0.2", check=False, capture_output=True).returncode
    assert group.deeds[-1] == "partition client | r1"
    group.heal()
    client.run(sys.executable, "-c", CONNECT, group.address, "60")


def test_faults_that_would_cut_nothing_raise(group):
    with pytest.raises(ValueError, match="fewer than two sides"):
        group.partition([["r1"], []])
    with pytest.raises(ValueError, match="from r1 to itself"):
        group.cut("r1", group.replicas[0])
