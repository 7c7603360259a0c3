# SPDX-License-Identifier: Apache-2.0
"""Which programs are warned that a resize overrides their limit."""

import pytest

from dthreading.objects import named
from dthreading.objects.ready import RateLimiter
from dthreading.testing import local
from dthreading.wire.identifiers import EDITS, left_out, next_handle
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.reports.warnings import overridden_limit_warning as warning_for
from tests.internals import target_of
from tests.replicas.machine.harness import Bench


def warning(bench, kind, arguments, flags=0, lifetime=Lifetime.NAMED):
    return warning_for(bench.machine, Attach(1, next_handle(0, flags), "n", "api", kind, arguments, lifetime, True))


@pytest.mark.parametrize(("kind", "name", "rest"), [("Semaphore", "value", ()), ("Queue", "maxsize", (False,))])
def test_only_an_overridden_limit_is_warned_of(kind, name, rest):
    bench = Bench()
    limited = bench.open().attach(kind, "api", 2, *rest)
    assert warning(bench, kind, (2, *rest)) is None
    limited.resize(5)
    limited.resize(8)
    for given in 2, 5:
        expected = f"the {kind} 'api' was resized to 8, which overrides this program's {name}={given}"
        assert warning(bench, kind, (given, *rest)) == expected
    assert warning(bench, kind, (8, *rest)) is None
    assert warning(bench, kind, (3, *rest)) is None  # it takes over, or is refused
    assert warning(bench, kind, (2, *rest), EDITS | left_out(0)) is None
    assert warning(bench, kind, (2, *rest), lifetime=Lifetime.PRIVATE) is None
    assert warning(bench, kind, ()) is None


def test_overridden_rate_is_warned_of():
    with local.group() as group:
        limiter = named("api", RateLimiter, 2)
        limiter.resize(8)
        wanted = Attach(1, 1, *target_of(limiter).described())
        assert warning_for(group.machine, wanted).endswith(
            "8 calls in 1 s, which overrides this program's 2 calls in 1 s"
        )
        limiter.resize(2)
        assert warning_for(group.machine, wanted) is None
