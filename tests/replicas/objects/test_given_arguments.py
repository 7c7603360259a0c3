# SPDX-License-Identifier: Apache-2.0
"""Programs that give one object different limits: each call goes by its own program's."""

import math
from queue import Full
from typing import Any

import pytest

from dthreading.errors import ObjectMismatch
from dthreading.wire.classes.program import RATE_LIMITER
from dthreading.wire.codec import pack
from dthreading.wire.identifiers import EDITS, left_out, next_handle
from dthreading.wire.kinds.containers import PUT
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.primitives import HOLD, UNOWNED
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.core import Machine
from replicas.migration.versions import OWN_OPTIONS_SINCE
from replicas.objects.given_arguments import SEEN_MAX, GivenArguments
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, EntryKind, encode_configuration
from tests.replicas.classes.harness import Led
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of

SEMAPHORES = pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
BY_NAME = EDITS | sum(map(left_out, range(5)))


def restart(bench: Bench) -> None:
    snapshot = bench.machine.dump()
    bench.machine = Machine.restore([snapshot])
    assert bench.machine.dump() == snapshot


def attach(client: Client, kind: str, *arguments: Any, flags: int = EDITS, lifetime: int = Lifetime.NAMED) -> Handle:
    handle = next_handle(client.bench.machine.sessions[client.id].handle_top, flags)
    client.bench.do(Attach(client.id, handle, "n", "x", kind, arguments, int(lifetime), True))
    return Handle(client, handle)


def programs(bench: Bench, kind: str, *limits: int, **how: Any) -> list[Handle]:
    """Starts a program with each limit. The state then passes through a snapshot."""
    others = (False,) if kind.endswith("Queue") else ()
    started = [attach(bench.open(), kind, limit, *others, **how) for limit in limits]
    restart(bench)
    return started


def permits(semaphore: Handle) -> int:
    """Returns how many permits the program can take now."""
    free = semaphore.value()
    taken = sum(semaphore.acquire(False) for _ in range(20))
    if taken:
        semaphore.release(taken)
    assert taken == free
    return taken


def room(queue: Handle) -> int:
    """Returns how many of twenty items the program can put, and empties the queue."""
    put, _ = queue.put_many(False, *joined([b"job"] * 20), None, 0)
    queue.clear()
    return put


# --- semaphores


@SEMAPHORES
@pytest.mark.parametrize("limits", [(2, 3), (3, 2), (2, 5, 3)])
@pytest.mark.parametrize("how", [{}, {"flags": 0, "lifetime": Lifetime.AUTOMATIC}], ids=["named", "unnamed"])
def test_each_program_gets_its_own_number_of_permits(bench: Bench, kind: str, limits: Any, how: Any) -> None:
    assert tuple(map(permits, programs(bench, kind, *limits, **how))) == limits


@SEMAPHORES
def test_holders_of_all_programs_count(bench: Bench, kind: str) -> None:
    old, new = programs(bench, kind, 2, 3)
    assert new.acquire(False)
    assert (permits(old), permits(new)) == (1, 2)
    assert old.acquire(False)
    assert (permits(old), permits(new)) == (0, 1)


def test_program_without_a_limit_goes_by_the_highest_of_the_running_ones(bench: Bench) -> None:
    _, high, _ = programs(bench, "Semaphore", 2, 5, 3)
    by_name = attach(bench.open(), "Semaphore", 1, flags=BY_NAME)
    assert permits(by_name) == 5
    high.client.close()
    assert permits(by_name) == 3


@pytest.mark.parametrize("how", ["is served", "times out", "dies"])
def test_waiter_with_a_low_limit_holds_up_those_behind_it(bench: Bench, how: str) -> None:
    low, high = programs(bench, "Semaphore", 1, 3)
    assert high.acquire(False)
    first, second = low.parked("acquire", True), high.parked("acquire", True)
    assert not high.acquire(False)
    restart(bench)
    if how == "is served":
        high.release(1)
        assert first.outcome() is True
    elif how == "times out":
        assert first.withdraw() is False
    else:
        bench.expire(low.client)
    assert second.outcome() is True


@SEMAPHORES
def test_request_is_too_large_by_the_callers_limit(bench: Bench, kind: str) -> None:
    old, new = programs(bench, kind, 2, 3)
    with pytest.raises(ValueError, match="has a limit of 2, so 3 permits"):
        old.acquire_permits(True, 0, 3, HOLD)
    assert new.acquire_permits(True, 0, 3, HOLD) == (3, HOLD)


def test_bound_holds_beside_another_limit(bench: Bench) -> None:
    for semaphore in programs(bench, "BoundedSemaphore", 2, 3):
        with pytest.raises(ValueError, match="too many"):
            semaphore.release(1)


@pytest.mark.parametrize("limits", [(0, 2), (2, 0)])
def test_zero_against_a_higher_limit_is_refused(bench: Bench, limits: tuple[int, int]) -> None:
    first, second = programs(bench, "Semaphore", *limits)
    with pytest.raises(ObjectMismatch, match="when no process uses the old one"):
        second.value()
    first.detach()
    assert second.value() == limits[1]


def test_unowned_semaphore_stays_a_counter_in_a_deploy(bench: Bench) -> None:
    (old,) = programs(bench, "Semaphore", 2)
    old.acquire_permits(True, 0, 1, UNOWNED)
    old.release(1)
    programs(bench, "Semaphore", 3)
    assert bench.object("x").is_counter


def test_semaphore_with_several_limits_is_not_kept(ann: Client) -> None:
    high, _ = attach(ann, "Semaphore", 3), attach(ann, "Semaphore", 2)
    assert high.keep(7) is False


def test_session_goes_by_the_last_limit_that_it_still_gives(bench: Bench, ann: Client) -> None:
    first, second = attach(ann, "Semaphore", 2), attach(ann, "Semaphore", 1)
    assert first.acquire(False)
    waiting = first.parked("acquire", True)
    second.detach()
    assert waiting.outcome() is True


def test_handle_that_is_bound_late_is_not_the_latest() -> None:
    """A snapshot has the handles in ascending order."""
    given = GivenArguments()
    given.add(1, 9, ((0, 5),))
    given.add(1, 8, ((0, 3),))
    assert given.of_session(1, 0, None) == 5


@pytest.mark.parametrize(("kind", "measure"), [("Semaphore", permits), ("Queue", room)])
@pytest.mark.parametrize("resized", [1, 3, 9])
def test_resize_overrides_all_until_a_limit_that_the_object_has_not_seen(bench: Bench, kind, measure, resized) -> None:
    gone, low, high = programs(bench, kind, 4, 2, 3)
    gone.client.close()
    high.resize(resized)
    later = programs(bench, kind, 2, 3, 4, resized)
    assert set(map(measure, [low, high, *later])) == {resized}
    (new,) = programs(bench, kind, 5)
    assert [*map(measure, [low, high, new])] == [2, 3, 5]


def test_seen_limits_are_bounded(bench: Bench) -> None:
    programs(bench, "Semaphore", *range(1, 2 * SEEN_MAX))
    assert len(bench.object("x").seen_limits) == SEEN_MAX


def test_program_from_before_the_upgrade_keeps_its_limit() -> None:
    bench = bench_of(11)
    old, new = programs(bench, "Semaphore", 2, 3)
    with pytest.raises(ObjectMismatch):
        new.value()
    settings = Limits(machine_version=OWN_OPTIONS_SINCE).to_settings()
    bench.apply(encode_configuration(Configuration("c", 0, (), settings)), EntryKind.CONFIGURATION)
    restart(bench)
    assert (permits(new), permits(old)) == (3, 2)


# --- queues


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_each_program_puts_up_to_its_own_maxsize(bench: Bench, kind: str) -> None:
    queues = programs(bench, kind, 2, 0, 4)
    assert [*map(room, queues)] == [2, 20, 4]
    assert [queue.state()[1] for queue in queues] == [2, 0, 4]
    assert room(attach(bench.open(), kind, 0, False, flags=BY_NAME)) == 20


def test_transaction_goes_by_its_own_maxsize(bench: Bench) -> None:
    low, high = programs(bench, "Queue", 1, 2)
    low.put(False, b"job")
    steps = pack([(0, PUT, b"job", None, 0)])
    assert [queue.transact(pack_numbers([queue.number]), steps, b"", False, 0) for queue in (low, high)] == [
        False,
        True,
    ]


@pytest.mark.parametrize("how", ["is served", "times out", "dies"])
def test_putters_are_served_in_order(bench: Bench, how: str) -> None:
    low, high = programs(bench, "Queue", 1, 2)
    high.put(False, b"a")
    first = low.parked("put", True, b"low")
    high.put(False, b"b")
    second = high.parked("put", True, b"high")
    high.get(False)
    assert (first.waits, second.waits) == (True, True)
    if how == "is served":
        high.get(False)
        assert not first.waits
    elif how == "times out":
        with pytest.raises(Full):
            first.withdraw()
    else:
        bench.expire(low.client)
    assert not second.waits


def test_assigned_maxsize_overrides_all(bench: Bench) -> None:
    old, new = programs(bench, "Queue", 2, 4)
    old.set_maxsize(3)
    assert [*map(room, [old, new, *programs(bench, "Queue", 2)])] == [3, 3, 3]


# --- rate limiters


def limiter(led: Led, calls: float, seconds: float = 600) -> Handle:
    return led.open().attach("Object", "api", RATE_LIMITER, led.data.dumps([[calls, seconds], {}]), 1, "")


def admitted(led: Led, handle: Handle) -> int:
    """Returns how many of twenty calls the limiter allows now."""
    return sum(handle.call("take", led.data.dumps([]), False) is not False for _ in range(20))


@pytest.mark.parametrize("order", [1, -1])
def test_each_call_goes_by_its_own_rate(order: int) -> None:
    led = Led()
    low, high = [limiter(led, calls) for calls in (2, 5)[::order]][::order]
    assert (admitted(led, low), admitted(led, high), admitted(led, low)) == (2, 3, 0)
    led.again()
    led.go_on(601)
    assert (admitted(led, high), admitted(led, low)) == (5, 0)
    with pytest.raises(ValueError, match=r"exceeds the limit of 2$"):
        led.say(low, "spend", 3)


@pytest.mark.parametrize("order", [1, -1])
def test_each_call_goes_by_its_own_period(order: int) -> None:
    led = Led()
    short, long = [limiter(led, *rate) for rate in ((2, 10), (5, 600))[::order]][::order]
    assert admitted(led, short) == 2
    assert (led.say(short, "retry_after", 1), led.say(long, "retry_after", 4)) == pytest.approx((10, 600))
    waiting = short.parked("call", "take", led.data.dumps([]))
    led.again()
    led.go_on(9)
    assert waiting.waits
    led.go_on(2)
    assert not waiting.waits
    assert (admitted(led, short), admitted(led, long)) == (1, 1)


def test_waiter_with_a_low_rate_holds_up_those_behind_it() -> None:
    led = Led()
    low, high = limiter(led, 1), limiter(led, 5)
    led.say(high, "take")
    first = low.parked("call", "take", led.data.dumps([]))
    second = high.parked("call", "take", led.data.dumps([]))
    led.again()
    assert (first.waits, second.waits) == (True, True)
    assert led.say(high, "retry_after", 1) == pytest.approx(600)
    first.withdraw()
    assert not second.waits


def test_paused_waiter_makes_the_wait_endless() -> None:
    led = Led()
    paused, running = limiter(led, 0), limiter(led, 5)
    paused.parked("call", "take", led.data.dumps([]))
    assert led.say(running, "retry_after", 1) == math.inf


@pytest.mark.parametrize("is_restored", [False, True])
def test_resize_overrides_all_rates_until_one_that_the_limiter_has_not_seen(is_restored: bool) -> None:
    led = Led()
    high, low = limiter(led, 3), limiter(led, 1)
    assert admitted(led, low) == 1
    waiting = low.parked("call", "take", led.data.dumps([]))
    led.say(low, "resize", 3, None)
    assert not waiting.waits
    if is_restored:
        led.again()
    assert admitted(led, limiter(led, 1)) == 1
    new = limiter(led, 4)
    led.go_on(601)
    assert [admitted(led, handle) for handle in (low, high, new)] == [1, 2, 1]


def test_reset_returns_to_the_rates_of_the_programs() -> None:
    led = Led()
    high, low = limiter(led, 3), limiter(led, 1)
    led.say(low, "resize", 9, None)
    low.reset()
    assert (admitted(led, low), admitted(led, high)) == (1, 2)


@pytest.mark.parametrize("method", ["take per 1", "take per x per 1", "take per nan per 1"])
def test_name_with_an_invalid_rate_is_no_method(method: str) -> None:
    led = Led()
    with pytest.raises(Exception, match=method):
        led.say(limiter(led, 2), method)
