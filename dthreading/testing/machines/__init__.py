# SPDX-License-Identifier: Apache-2.0
"""Several machines on one host. `machines` has those that a test commands: each `machine` runs `programs`, which
`strikes` harm. `hosts` is their network, and `group` puts a replica on each of some hosts.
"""

from dthreading.testing.machines.group import MachineGroup
from dthreading.testing.machines.hosts import Host, Network
from dthreading.testing.machines.machine import Machine
from dthreading.testing.machines.machines import Machines
from dthreading.testing.machines.programs import Program

__all__ = ["Host", "Machine", "MachineGroup", "Machines", "Network", "Program"]
