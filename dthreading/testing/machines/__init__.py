# SPDX-License-Identifier: Apache-2.0
"""Machines in network namespaces or behind ssh, and the programs that a test runs on them.

- `machines` has `Machines`, the entry point. `machine` has one machine, and `programs` has one program on it.
- `hosts` builds the virtual network, and `switch` is the process that forwards its packets.
- `program_nemesis` injects faults into programs, with the help of `holders` and `races`.
- `group` has a group whose replicas have a machine each, and `admin_relay` carries the test's queries to them.
- `real_hosts` runs replicas and workers over ssh, with `ssh_holder` at the far end.
- `remote_call` calls a function of the test in another process.
- `clock.c` is the library that shifts a machine's wall clock.
"""

from dthreading.testing.machines.group import MachineGroup
from dthreading.testing.machines.hosts import Host, Network
from dthreading.testing.machines.machine import Machine
from dthreading.testing.machines.machines import Machines
from dthreading.testing.machines.programs import Program

__all__ = ["Host", "Machine", "MachineGroup", "Machines", "Network", "Program"]
