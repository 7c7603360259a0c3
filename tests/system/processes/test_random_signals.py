# SPDX-License-Identifier: Apache-2.0
"""Real signals at random times of the calls of locks, semaphores and queues. `TEST_SCALE=10` sends 10,000."""

import pytest

from tests.cluster import ROOT
from tests.scale import SCALE
from tests.system.processes.random_signals import KINDS
from tests.system.programs import Programs

SIGNALS = 250 * SCALE
LEASE_S = 300
"""No session may end by itself, however busy the machine is."""


@pytest.mark.every_part
@pytest.mark.deep
@pytest.mark.parametrize("kind", KINDS)
def test_signal_at_a_random_time_hangs_no_call_and_spoils_no_count(start: Programs, kind: str) -> None:
    arguments = ["-m", "tests.system.processes.random_signals", kind, str(SIGNALS)]
    program = start.run(arguments, kind, PYTHONPATH=ROOT, DTHREADING_LEASE=LEASE_S)
    program.hears(*["checked"] * SIGNALS)
    program.ends(complains=None)  # an interrupt in a finalizer is printed
