# SPDX-License-Identifier: Apache-2.0
"""Simulations of the lifetimes of unnamed and private objects."""

from collections import deque

import pytest

from dthreading._client.session.attachments import Attachments
from dthreading._client.session.calls import Target
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenarios.runs import RunsSimulation, plan_of


def test_data_lasts_as_long_as_its_run() -> None:
    simulation = RunsSimulation(plan_of(1))
    simulation.run()
    for what in "a new one began", "an old process found its data", "a process was told of a reset":
        assert simulation.kernel.seen[f"runs: {what}"], what


def test_run_finishes_at_the_exit_of_its_last_process() -> None:
    simulation = RunsSimulation(plan_of(NEW_SEEDS[9]))
    simulation.run()
    assert simulation.kernel.seen["runs: one has finished at an exit"]
    assert simulation.kernel.seen["runs: a new one began"]


def test_what_cannot_be_kept_is_reported() -> None:
    simulation = RunsSimulation(plan_of(3))
    simulation.run()
    assert simulation.kernel.seen["runs: an unused object was dropped"]
    assert simulation.kernel.seen["runs: a join was told of a loss"]


def test_permanent_queue_becomes_temporary_only_without_items() -> None:
    simulation = RunsSimulation(plan_of(5))
    simulation.run()
    assert simulation.kernel.seen["permanent data was not opened as temporary"]
    assert simulation.kernel.seen["nothing was stored in a temporary object"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", [2, 4, 8, 10])
def test_invariants_hold_under_faults(seed: int) -> None:
    RunsSimulation(plan_of(seed)).run()


@pytest.mark.deep
@pytest.mark.parametrize("seed", [1987472391, 1987472415])
def test_process_that_gives_up_its_session_early_still_begins_a_new_run(seed: int) -> None:
    simulation = RunsSimulation(plan_of(seed))
    simulation.run()
    assert simulation.kernel.seen["runs: a new one began"]


@pytest.mark.deep
def test_many_owners_are_left_and_ended_a_few_at_a_time() -> None:
    simulation = RunsSimulation(plan_of(NEW_SEEDS[1003]))
    simulation.run()
    seen = simulation.kernel.seen
    assert seen["runs: a session has left an empty one"]
    assert seen["runs: an unused one was left for a later entry"]
    assert seen["runs: an object was kept for a manager"]
    assert seen["runs: a borrower has left one"]


@pytest.mark.deep
def test_two_notes_with_the_same_bytes_are_not_taken_for_a_reordering() -> None:
    """A process exits in the millisecond in which its session is opened."""
    RunsSimulation(plan_of(2000001034)).run()


@pytest.mark.deep
def test_loss_is_raised_once_if_the_connection_breaks_before_the_group_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    """The note that the loss was raised is lost together with the next attachment. Seeds rarely bring that about."""
    simulation = RunsSimulation(plan_of(1))
    forget_lost, attach = Attachments.forget_lost, Attachments.attach
    broken: list[Target] = []

    def lose_note(attachments: Attachments, session: int, target: Target, _outbox: deque[bytes] | None) -> None:
        forget_lost(attachments, session, target, None)

    def lose_attachment(attachments: Attachments, session: int, target: Target, outbox: deque[bytes] | None) -> None:
        if outbox is not None and target in attachments._raised_losses:
            (client,) = [one for one in simulation.clients if one.session._attachments is attachments]
            client.line.link.outbox = deque()  # type: ignore[union-attr]
            simulation.kernel.at(0, client.disconnect)
            broken.append(target)
        attach(attachments, session, target, outbox)

    monkeypatch.setattr(Attachments, "forget_lost", lose_note)
    monkeypatch.setattr(Attachments, "attach", lose_attachment)
    simulation.run()
    assert broken
    assert simulation.kernel.seen["runs: a process was told of a reset"]
