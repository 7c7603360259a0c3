# SPDX-License-Identifier: Apache-2.0
"""Which programs are warned of a semaphore with more permits than its limit."""

import pytest

from dthreading.wire.handles import EDITS, next_handle
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.surplus_permits import OWNED
from replicas.machine.reports.surplus_permits import is_warning_due
from tests.replicas.machine.harness import Bench


def is_warned(bench, value=2, flags=EDITS | OWNED, lifetime=Lifetime.NAMED):
    return is_warning_due(
        bench.machine, Attach(1, next_handle(0, flags), "n", "api", "Semaphore", (value,), lifetime, True)
    )


def left_with_extra_permit(limit):
    bench = Bench()
    session = bench.open()
    session.attach("Semaphore", "api", limit).release(1)
    session.close()
    return bench


@pytest.mark.parametrize("value", [2, 5])
def test_next_program_is_warned_whatever_its_limit(value):
    assert is_warned(left_with_extra_permit(2), value)


def test_program_that_counts_signals_is_not_warned():
    assert not is_warned(left_with_extra_permit(2), flags=EDITS)
    assert not is_warned(left_with_extra_permit(2), value=0)
    assert not is_warned(left_with_extra_permit(0))


def test_program_with_an_unnamed_semaphore_is_not_warned():
    assert not is_warned(left_with_extra_permit(2), lifetime=Lifetime.AUTOMATIC)


def test_semaphore_that_is_new_or_in_use_causes_no_warning():
    bench = Bench()
    assert not is_warned(bench)
    bench.open().attach("Semaphore", "api", 2).release(1)
    assert not is_warned(bench)
