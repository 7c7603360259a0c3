# SPDX-License-Identifier: Apache-2.0
"""Semaphores' signals in a group whose log is in PostgreSQL."""

import pytest

from tests.system.failures.signal_waiter import check_signals
from tests.system.programs import Programs


@pytest.mark.deep
def test_signal_is_confirmed(group, tmp_path):
    with Programs(group.client_environment(DTHREADING_NAMESPACE="ours"), tmp_path) as start:
        check_signals(start)
