# SPDX-License-Identifier: Apache-2.0
"""Machines in network namespaces or behind ssh, and the programs that a test runs on them."""

from dthreading.testing.machines.group import MachineGroup
from dthreading.testing.machines.hosts import Host, Network
from dthreading.testing.machines.machine import Machine
from dthreading.testing.machines.machines import Machines
from dthreading.testing.machines.programs import Program

__all__ = ["Host", "Machine", "MachineGroup", "Machines", "Network", "Program"]
