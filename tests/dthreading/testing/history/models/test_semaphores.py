# SPDX-License-Identifier: Apache-2.0
"""The models of Semaphore and BoundedSemaphore reject invalid histories and accept valid ones."""

import pytest

from dthreading.testing.history import History
from dthreading.testing.history.linearizability import Verdict


@pytest.mark.parametrize("permits", [1, 2])
def test_semaphore_grants_at_most_its_permits(history_of, permits):
    history = history_of("Semaphore", permits)
    history.call("A", "acquire", gives=True)
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is (permits == 2)


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_bounded_semaphore_rejects_extra_release(history_of, kind):
    history = history_of(kind, 1)
    history.call("A", "release")
    assert history.is_valid() is (kind == "Semaphore")


def test_semaphore_try_acquire_succeeds_with_free_permit(history_of):
    history = history_of("Semaphore", 1)
    history.call("A", "acquire", False, gives=False)
    assert not history.is_valid()


@pytest.mark.parametrize("counts", [True, False])
def test_semaphore_permits_return_on_session_loss_unless_used_as_counter(history_of, counts):
    history = history_of("Semaphore", 1 if counts else 2)
    if counts:
        history.call("B", "release")
    history.call("A", "acquire", gives=True)
    history.session_lost("A")
    history.call("B", "acquire", gives=True)
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is not counts


@pytest.mark.parametrize("is_received", [True, False])
def test_signal_passes_on_only_if_its_acquire_never_returned(history_of, is_received):
    history = history_of("Semaphore", 0)
    history.call("B", "release")
    if is_received:
        history.call("A", "acquire", gives=True)
    else:
        history.begin("A", "acquire")
    history.call("B", "acquire", False, gives=False)
    history.session_lost("A")
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is not is_received


@pytest.mark.parametrize("is_initial", [True, False])
def test_semaphore_may_stop_acting_as_counter_only_at_its_initial_value(history_of, is_initial):
    """The group forgets it then if its last proxy is gone, which a history does not show."""
    history = history_of("BoundedSemaphore", 1 if is_initial else 2)
    history.call("A", "acquire", gives=True)
    if not is_initial:
        history.call("A", "acquire", gives=True)
    history.call("B", "release")
    history.call("C", "acquire", gives=True)
    history.session_lost("C")
    history.call("D", "acquire", gives=True)
    assert history.is_valid() is is_initial


def add_overlapping_acquires(history, *, value_seen):
    """The search tries all 256 subsets of the acquires, and each once more if it allows for a forgotten semaphore."""
    history.returned(history.invoke("A", "slots", "acquire"), True)
    history.returned(history.invoke("B", "slots", "release"))
    slow = history.invoke("B", "slots", "value")
    for call in [history.invoke(process, "slots", "acquire") for process in "CDEFGHIJ"]:
        history.returned(call, True)
    history.returned(slow, value_seen)
    history.session_lost("A")


def test_semaphore_that_may_be_forgotten_needs_no_higher_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    add_overlapping_acquires(history, value_seen=20)
    _, finding = history.judge("slots", configurations_max=300)
    assert finding.verdict is Verdict.LINEARIZABLE


def test_violation_of_semaphore_that_may_be_forgotten_needs_no_higher_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    add_overlapping_acquires(history, value_seen=99)
    with pytest.raises(AssertionError, match=r"! #3 B: slots.value\(\) -> 99"):
        history.check(configurations_max=300)


def test_violation_of_semaphore_that_may_be_forgotten_names_its_first_culprit_near_the_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    history.returned(history.invoke("A", "slots", "acquire"), True)
    history.returned(history.invoke("B", "slots", "release"))
    refused = [history.invoke(process, "slots", "acquire", (False,)) for process in "XY"]
    for call in [history.invoke(process, "slots", "acquire") for process in "CDEFGHIJ"]:
        history.returned(call, True)
    history.session_lost("A")
    for call in refused:
        history.returned(call, False)
    with pytest.raises(AssertionError, match=r"! #3 X: slots.acquire"):
        history.check(configurations_max=1000)


def test_call_that_a_forgotten_semaphore_explains_is_not_blamed_at_the_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    history.returned(history.invoke("X", "slots", "acquire"), True)
    history.returned(history.invoke("Y", "slots", "release"))
    history.returned(history.invoke("Z", "slots", "acquire"), True)
    history.session_lost("Z")
    history.returned(history.invoke("Y", "slots", "value"), 20)  # Z's permit has returned, so it was no counter
    add_overlapping_acquires(history, value_seen=20)
    _, finding = history.judge("slots", configurations_max=100)
    assert finding.verdict is Verdict.UNDECIDED
