# SPDX-License-Identifier: Apache-2.0
"""The linearizability search finds an order exactly when one exists, or reports that it is undecided."""

import itertools
from random import Random
from typing import Any

import pytest

from dthreading.testing.history import History, Undecided
from dthreading.testing.history.linearizability import Verdict, beginning, search
from dthreading.testing.history.models import MODELS
from tests.dthreading.testing.history.brute_force import has_an_order
from tests.dthreading.testing.history.mutations import MUTATIONS
from tests.dthreading.testing.history.simulations import SIMULATION_RUNS, Locks, Queues, Simulation
from tests.scale import SCALE

SEEDS = 60 * SCALE


@pytest.mark.parametrize("simulation", SIMULATION_RUNS)
def test_standard_library_histories_are_linearizable(simulation: type[Simulation]) -> None:
    """Its objects answered one call at a time, so an order exists."""
    for seed in range(SEEDS):
        simulation(seed, 3 + seed % 4, 40).run().check()


@pytest.mark.parametrize("simulation", SIMULATION_RUNS)
def test_search_agrees_with_brute_force(simulation: type[Simulation]) -> None:
    """On small histories, both valid and mutated. So a mutated history that the search accepts is valid."""
    refuted = right = 0
    for seed in range(4 * SEEDS):
        history = simulation(seed, 3, 7).run()
        rng = Random(seed)
        if seed % 8 and not rng.choice(MUTATIONS)(history, rng):
            continue
        kind, arguments = history.objects["it"]
        calls, finding = history.judge("it")
        assert finding.verdict is not Verdict.UNDECIDED
        expected = has_an_order(MODELS[kind](*arguments), calls)
        found = finding.verdict is Verdict.LINEARIZABLE
        assert found is expected, f"{simulation.__name__} {seed}:\n" + "\n".join(map(str, calls))
        refuted += not found
        right += found
    assert refuted > SEEDS // 2, "too few of the spoilt ones are wrong: this test compares nothing"
    assert right > SEEDS // 2


@pytest.mark.parametrize("mutation", MUTATIONS)
def test_most_mutated_histories_are_rejected(mutation) -> None:
    """The others are still valid, as the comparison with brute force shows for smaller ones."""
    spoilt = refuted = 0
    for simulation in SIMULATION_RUNS:
        for seed in range(SEEDS // 2):
            history = simulation(seed, 3, 30).run()
            if mutation(history, Random(seed)):
                spoilt += 1
                _, finding = history.judge("it")
                refuted += finding.verdict is Verdict.VIOLATION
    least = {"drop_call": 0.3, "come_too_late": 0.1}.get(mutation.__name__, 0.7)
    assert refuted >= least * spoilt, f"{refuted} of {spoilt}"


@pytest.mark.parametrize("simulation", SIMULATION_RUNS)
def test_reported_failing_prefix_is_minimal(simulation: type[Simulation]) -> None:
    """An order exists without the reported call, and none with it."""
    shown = 0
    for seed in range(SEEDS):
        history = simulation(seed, 3, 20).run()
        rng = Random(seed)
        rng.choice(MUTATIONS)(history, rng)
        kind, arguments = history.objects["it"]
        calls, finding = history.judge("it")
        if finding.culprit is None:
            continue
        shown += 1
        end = finding.culprit.returned
        assert end is not None
        for limit, expected in ((end, Verdict.VIOLATION), (end - 1, Verdict.LINEARIZABLE)):
            assert search(MODELS[kind](*arguments), beginning(calls, limit)).verdict is expected
    assert shown > SEEDS // 4


def test_reported_linearization_can_be_replayed() -> None:
    history = Locks(5, 4, 60).run()
    calls, finding = history.judge("it")
    ends = [(call.called, call.returned) for call in finding.order]
    assert {call.number for call in calls if call.is_settled} <= {call.number for call in finding.order}
    latest = 0
    for called, returned in ends:
        assert returned is None or returned > latest, "it had come back before one that stands earlier was called"
        latest = max(latest, called)


def hammered(calls: int) -> History:
    """Eight processes on one lock, each of which acquires again as soon as it has released."""
    rng = Random(1)
    history = History()
    history.declare("it", "Lock")
    waiting = {f"p{i}": history.invoke(f"p{i}", "it", "acquire") for i in range(8)}
    for fence in range(1, calls // 2 + 1):
        process = rng.choice(sorted(waiting))
        history.returned(waiting[process], fence if calls % 2 else True)
        history.returned(history.invoke(process, "it", "release"))
        waiting[process] = history.invoke(process, "it", "acquire")
    return history


@pytest.mark.parametrize("calls", [1000, 1001])
def test_search_visits_about_one_configuration_per_call(calls: int) -> None:
    history = hammered(calls)
    _, finding = history.judge("it")
    assert finding.verdict is Verdict.LINEARIZABLE
    assert finding.configurations < 2 * calls
    history = hammered(calls)
    history.calls[calls // 2].value = 1_000_000 if calls % 2 else False
    _, finding = history.judge("it")
    assert finding.verdict is Verdict.VIOLATION
    assert finding.configurations < 3 * calls


def test_search_handles_long_queue_of_overlapping_puts() -> None:
    """Only gets that come hundreds of calls later show the order of the puts, so the search must estimate it."""
    history = History()
    history.declare("it", "Queue", 0)
    rng = Random(2)
    stored: list[int] = []
    for first in range(0, 480, 8):
        puts = {item: history.invoke(f"p{item % 8}", "it", "put", (item,)) for item in range(first, first + 8)}
        order = rng.sample(sorted(puts), 8)
        stored += order
        for item in rng.sample(sorted(puts), 8):
            history.returned(puts[item])
    for first in range(0, 480, 8):
        gets = {item: history.invoke(f"g{item % 8}", "it", "get") for item in stored[first : first + 8]}
        for item in rng.sample(sorted(gets), 8):
            history.returned(gets[item], item)
    _, finding = history.judge("it")
    assert finding.verdict is Verdict.LINEARIZABLE
    assert finding.configurations < 3000


def test_search_over_budget_raises_undecided() -> None:
    history = Queues(1, 3, 30).run()
    with pytest.raises(Undecided, match="it \\(30 calls\\)"):
        history.check(configurations_max=10)


def test_search_is_deterministic() -> None:
    """Nothing depends on the order of a set or on an address."""
    for simulation in SIMULATION_RUNS:
        text = simulation(3, 4, 40).run().to_json()
        assert simulation(3, 4, 40).run().to_json() == text
        work = {History.from_json(text).judge("it")[1].configurations for _ in range(3)}
        assert len(work) == 1


def test_search_budget_counts_revisited_states() -> None:
    """Twenty items may return, and most choices lead to the same state. Counting only new states took hours."""

    class Roundabout(MODELS["Event"]):  # type: ignore[misc, name-defined]
        def ended(self, state: Any, session: str) -> Any:
            yield from itertools.repeat(state, 10**9)

    history = History()
    history.declare("it", "Event")
    history.returned(history.invoke("p", "it", "set", ()), None)
    history.returned(history.invoke("p", "it", "is_set", ()), True)
    history.session_lost("p")
    history.returned(history.invoke("p", "it", "is_set", ()), False)
    finding = search(Roundabout(), history.calls_of("it"), most=100)
    assert finding.verdict is Verdict.UNDECIDED
