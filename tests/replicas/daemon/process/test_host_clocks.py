# SPDX-License-Identifier: Apache-2.0
"""The names and readings of the host's clocks."""

from replicas.daemon.process import host_clocks


def test_restarted_process_reads_the_same_clocks() -> None:
    before = host_clocks.read_host_clocks()
    host_clocks._clock_ids.cache_clear()
    after = host_clocks.read_host_clocks()
    assert (after.boot, after.host) == (before.boot, before.host)
    assert after.boot != after.host
    assert after.steady_us >= before.steady_us
