# SPDX-License-Identifier: Apache-2.0
"""Which processes are warned that a new run has discarded an unnamed object's data."""

import pytest

from dthreading.wire.messages import Lifetime, Note
from replicas.machine.reports.warnings import lifetime_warning as warning_for
from replicas.objects.clock import HostClocks
from tests.replicas.machine.harness import bench_of
from tests.replicas.machine.test_lifetimes import Process, paused_with_one_item, wait


@pytest.mark.parametrize(
    ("process", "age_s", "boot", "is_warned"),
    [("service", 106, 1, True), ("sibling", 104, 1, False), ("paused", 115, 1, False), ("service", 106, 7, False)],
    ids=["began in the former run", "began after it", "gets ObjectGone", "replica does not know the time"],
)
def test_warning_of_reset(process: str, age_s: int, boot: int, is_warned: bool) -> None:
    """The run finished 105 seconds ago, and was reset 100 seconds ago, when the time was last logged."""
    bench = bench_of()
    paused_with_one_item(bench)
    wait(bench, 5)
    Process(bench, "second").unnamed()
    note = Note(process, age_ms=1000 * age_s).about(bench.open().id, "n", "crawl.pages", Lifetime.AUTOMATIC)
    warning = warning_for(bench.machine, note, lambda: HostClocks(boot, 100 * 10**6, 2, 0))
    assert (warning is not None) is is_warned
