# SPDX-License-Identifier: Apache-2.0
"""Rate limits among real processes: a killed leader, the deadlines of coroutines, and a server that hangs."""

from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Group, Programs, state_of, until

pytestmark = pytest.mark.deep

SPENDER = """
    from dthreading.objects import named
    from dthreading.objects.ready import RateLimiter
    tokens = named("tokens", RateLimiter, 100, 0.25)
    say(tokens.spend(10))
    told()
    for _ in range(10):
        say(tokens.spend(10))
"""


def test_eight_processes_keep_the_limit_while_the_leader_is_killed(group: Group, start: Programs) -> None:
    """A receipt is the time of its grant, by the group's clock."""
    spenders = [start(SPENDER, DTHREADING_LEASE=600) for _ in range(8)]
    times = [float(spender.hears()) for spender in spenders]
    for spender in spenders:
        spender.tell()
    times += [float(spender.hears()) for spender in spenders for _ in range(2)]
    group.cluster.leader().kill()
    times += [float(spender.hears()) for spender in spenders for _ in range(8)]
    times.sort()
    assert all(earlier + 0.25 <= later for earlier, later in zip(times, times[10:], strict=False))


def test_awaited_timeout_starts_at_the_guard(start: Programs) -> None:
    """It neither counts the round trip, nor lasts for the whole patience."""
    program = """
        import asyncio
        from dthreading.objects import awaited, named, within
        from dthreading.objects.ready import RateLimiter

        async def main():
            limiter = awaited(named("api", RateLimiter, 3, 6000))
            results = await asyncio.gather(*(within(1e-6, limiter.spend, 1) for _ in range(5)), return_exceptions=True)
            say(*(type(result).__name__ for result in results))

        asyncio.run(main())
    """
    start(program, DTHREADING_PATIENCE=600).ends(says=("float float float TimeoutError TimeoutError",))


HANGING = """
    import asyncio
    from dthreading.django import Cache
    from dthreading.limits import Storage
    from dthreading.objects import awaited, named, within
    from dthreading.objects.ready import RateLimiter

    cache, storage = Cache("", {"OPTIONS": {"timeout": 0.1}}), Storage(timeout=0.1)
    limiter = named("api", RateLimiter, 1)
    while True:
        while not Storage().check():
            time.sleep(0.01)
        say("up")
        try:
            call = told()
            with threading.deadline(0.1 if "limiter" in call else None):
                say(eval(call))
        except (threading.GroupUnreachable, threading.OutcomeUnknown) as error:
            say(*([type(error).__name__] if "limiter" in call else ["failed", Storage().check()]))
"""


def test_timeouts_hold_while_the_server_hangs(tmp_path: Path) -> None:
    """The lease is longer than the test waits."""
    pytest.importorskip("django")
    pytest.importorskip("limits")
    outcomes = {
        "cache.get('a')": "failed False",
        "cache.set_many({'a': 1, 'b': 2})": "failed False",
        "storage.incr('a', 60)": "failed False",
        "within(0.1, limiter.spend, 1)": "GroupUnreachable",
        "asyncio.run(within(0.1, awaited(limiter).spend, 1))": "GroupUnreachable",
    }
    with Cluster(1, memory=True) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        site = start(HANGING, DTHREADING_LEASE=600, DTHREADING_PATIENCE=0.1)
        for call, outcome in outcomes.items():
            site.hears("up")
            cluster.pause(*cluster.nodes)
            until(lambda: state_of(cluster.nodes[0].process.pid) == "T")
            site.tell(call)
            site.hears(outcome)
            cluster.resume(*cluster.nodes)
        site.hears("up")
