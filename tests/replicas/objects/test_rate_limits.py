# SPDX-License-Identifier: Apache-2.0
"""A rate limiter's changed limit is part of the replicated state, from machine version 4 on."""

from dataclasses import replace
from typing import Any

import pytest

from dthreading.errors import ObjectMismatch
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.program import RATE_LIMITER, TAKES_OVER
from replicas.machine.core import Machine
from replicas.objects.given_arguments import SEEN_MAX
from replicas.objects.ready_made import rate_in_answer, rate_in_arguments
from tests.replicas.classes.harness import Led
from tests.replicas.machine.harness import Handle, bench_of


def attached(led: Led, calls: int) -> Handle:
    return led.open().attach("Object", "api", RATE_LIMITER, led.data.dumps([[calls, 600], {}]), 1, "")


def admitted(led: Led, handle: Handle) -> int:
    """How many of twenty calls the limiter allows now."""
    return sum(handle.call("take", led.data.dumps([]), False) is not False for _ in range(20))


def test_new_rate_waits_for_old_users_and_survives_failover_at_version_11(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.replica.class_runner.OLDEST_SERVED", 11)  # so that it logs what release 0.14.0 did
    led = Led()
    led.machine.limits = replace(led.machine.limits, machine_version=11)
    old = attached(led, 2)
    assert admitted(led, old) == 2
    with pytest.raises(ObjectMismatch):
        admitted(led, attached(led, 5))
    old.detach()
    new = attached(led, 5)
    led.again()
    assert admitted(led, new) == 3


def test_resize_serves_waiters_and_survives_failover() -> None:
    led = Led()
    old = attached(led, 0)
    waiting = old.parked("call", "take", led.data.dumps([]))
    led.say(attached(led, 0), "resize", 4, None)
    assert not waiting.waits
    led.again()
    assert admitted(led, attached(led, 4)) == 3


def test_accepted_rates_are_bounded() -> None:
    led = Led()
    handle = attached(led, 0)
    for calls in range(2 * SEEN_MAX):
        led.say(handle, "resize", calls, None)
    assert len(led.object("api").rates) == SEEN_MAX


def test_rate_is_fixed_below_machine_version_4() -> None:
    led = Led()
    led.machine.limits = replace(led.machine.limits, machine_version=3)
    old = attached(led, 2)
    led.say(old, "resize", 5, None)
    old.detach()
    with pytest.raises(ObjectMismatch):
        admitted(led, attached(led, 5))


@pytest.mark.parametrize("given", [None, [[], {}], [["2"], {}], [[2], {1: 2}], [[float("nan")], {}], [[2, 1, 1], {}]])
def test_invalid_arguments_are_no_rate(given: Any) -> None:
    assert rate_in_arguments(DataCodec({}).dumps(given)) is None


def test_programs_with_the_first_rate_are_admitted_and_invalid_rates_are_not() -> None:
    led = Led()
    first = attached(led, 2)
    same = led.open().attach("Object", "api", RATE_LIMITER, led.data.dumps([[2.0, 600.0], {}]), 1, "")
    assert (admitted(led, first), admitted(led, same)) == (2, 0)
    for handle in first, same:
        handle.detach()
    with pytest.raises(ObjectMismatch):
        admitted(led, attached(led, -1))


@pytest.mark.parametrize(
    "answer", [False, ("ValueError", b"", "builtins", 1), DataCodec({}).dumps([2, 600])], ids=["guard", "error", "list"]
)
def test_answer_of_a_failed_resize_is_no_rate(answer: object) -> None:
    assert rate_in_answer(answer) is None


def test_new_rate_is_in_force_at_once_in_a_worker_that_has_loaded_the_limiter() -> None:
    led = Led()
    old = attached(led, 2)
    assert admitted(led, old) == 2
    old.detach()
    assert admitted(led, attached(led, 5)) == 3


@pytest.mark.parametrize("is_restored", [False, True])
def test_old_rate_is_refused_after_a_new_one_has_taken_over_at_version_11(is_restored: bool) -> None:
    bench, data = bench_of(11), DataCodec({})
    old, new = (data.dumps([[calls, 600], {}]) for calls in (2, 5))
    for arguments in old, new:
        bench.open().attach("Object", "api", RATE_LIMITER, arguments, 1, TAKES_OVER)
    if is_restored:
        bench.machine = Machine.restore([bench.machine.dump()])
    assert bench.object("api").for_worker().made_of == new
    with pytest.raises(ObjectMismatch):
        bench.open().attach("Object", "api", RATE_LIMITER, old, 1, "").is_made()


def test_zero_calls_are_a_rate() -> None:
    assert rate_in_arguments(DataCodec({}).dumps([[0, 600], {}])) == (0, 600)


def test_operator_attaches_to_a_limiter_by_its_class_alone() -> None:
    led = Led()
    program = attached(led, 2)
    led.say(led.open().attach("Object", "api", RATE_LIMITER), "resize", 3, None)
    assert admitted(led, program) == 3


def test_long_input_is_not_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    encoded = DataCodec({}).dumps([[2, 600], {}])
    for most, rate in (len(encoded), (2, 600)), (len(encoded) - 1, None):
        monkeypatch.setattr("replicas.objects.ready_made.ENCODED_BYTES_MAX", most)
        assert rate_in_arguments(encoded) == rate


def test_reset_returns_to_the_rate_of_the_program() -> None:
    led = Led()
    handle = attached(led, 2)
    led.say(handle, "resize", 5, None)
    handle.reset()
    assert admitted(led, handle) == 2
