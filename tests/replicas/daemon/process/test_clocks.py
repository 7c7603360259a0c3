# SPDX-License-Identifier: Apache-2.0
"""The names and readings of the host's clocks."""

from replicas.daemon.process import clocks


def test_restarted_process_reads_the_same_clocks() -> None:
    before = clocks.read_host_clocks()
    clocks._clock_ids.cache_clear()
    after = clocks.read_host_clocks()
    assert (after.boot, after.host) == (before.boot, before.host)
    assert after.boot != after.host
    assert after.steady_us >= before.steady_us
