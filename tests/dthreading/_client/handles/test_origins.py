# SPDX-License-Identifier: Apache-2.0
"""How long an unpickled proxy waits for its group, and what is left of the caller's timeout."""

import pytest

import dthreading
from dthreading._client.handles import origins, proxy
from tests.internals import implementation_of


@pytest.fixture
def unpickled(monkeypatch):
    """A proxy whose search for its group takes 3 s, and succeeds at the attempt that the test sets."""
    now = [100.0]

    def sleep(seconds):
        now[0] += seconds

    def try_resolve():
        sleep(3)
        made.failures -= 1
        return made.failures < 0

    for module in (origins, proxy):
        monkeypatch.setattr(module, "monotonic", lambda: now[0])
    monkeypatch.setattr(proxy, "sleep", sleep)
    made = implementation_of(dthreading.Lock(name="elsewhere"))
    made.named = made.named._replace(origin=("other", origins.SERVERS_OMITTED))
    made.try_resolve = try_resolve
    return made


@pytest.mark.parametrize("failures", [0, 1])
def test_every_search_counts_against_the_timeout(unpickled, failures):
    unpickled.failures = failures
    spent = 3 + failures * (3 + origins.OUTAGE_POLL_S)
    assert unpickled.resolve_within(8) == pytest.approx(8 - spent)


def test_spent_timeout_is_not_zero_which_would_mean_not_to_wait(unpickled):
    unpickled.failures = 100
    assert 0 < unpickled.resolve_within(8, may_time_out=True) < 0.001


def test_call_that_may_not_time_out_raises(unpickled):
    unpickled.failures = 100
    with pytest.raises(dthreading.GroupUnreachable, match="has not answered for 100 s"):
        unpickled.resolve_within(100)
