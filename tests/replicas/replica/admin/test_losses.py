# SPDX-License-Identifier: Apache-2.0
"""The record of expired sessions and forced actions."""

import pytest

from replicas.machine.reports.inspection import SHOWN_MAX
from replicas.replica.admin.status import LOSSES_MAX, Loss, Losses
from tests.replicas.machine.harness import Bench, Client, bench_of


def loss_of(client: Client) -> Loss:
    losses = Losses()
    losses.note_expired(*client.bench.expire(client).expired)
    assert (losses.expired, losses.forced) == (1, 0)
    (loss,) = losses.latest
    return loss


@pytest.mark.parametrize(
    ("namespaces", "held"),
    [
        (["n"], ": it held Lock 'lock 0'"),
        (["n", "n", "other"], ": it held Lock 'lock 0' and 2 more"),
        (["other"], ": it held 1 of other namespaces"),
        (["other", "n"], ": it held Lock 'lock 1' and 1 more"),
    ],
)
def test_expiry_names_first_hold_only_in_own_namespace(ann: Client, namespaces: list[str], held: str) -> None:
    for number, namespace in enumerate(namespaces):
        ann.attach("Lock", f"lock {number}", namespace=namespace).acquire(True, 1)
    assert loss_of(ann) == Loss("expired", f"ann (session {ann.id}) has died, or lost its lease{held}", "n")


def test_session_without_holds_is_not_said_to_have_died(ann: Client) -> None:
    """A clean stop of uvicorn leaves its session open."""
    assert loss_of(ann) == Loss("left", f"ann (session {ann.id}) has stopped or disconnected", "n")


@pytest.mark.parametrize(
    ("label", "shown"), [("", "?"), ("x" * (SHOWN_MAX + 1), "x" * SHOWN_MAX)], ids=["empty", "long"]
)
def test_label_is_replaced_or_truncated(bench: Bench, label: str, shown: str) -> None:
    assert loss_of(bench.open(label)).text.startswith(f"{shown} (session")


@pytest.mark.parametrize("is_released", [False, True])
def test_expiry_counts_as_holding_only_if_something_was_held(ann: Client, is_released: bool) -> None:
    lock = ann.attach("Lock", "stock")
    fence = lock.acquire(True, 1)
    if is_released:
        lock.release(fence)
    losses = Losses()
    losses.note_expired(*ann.bench.expire(ann).expired)
    assert (losses.expired, losses.expired_holding) == (1, 0 if is_released else 1)


@pytest.mark.parametrize("kind", [("Lock", "stock"), ("RLock", "stock"), ("Semaphore", "stock", 3)])
def test_expiry_of_a_keeper_does_not_count_as_holding(kind: tuple) -> None:
    """The workers of a `Pool` are killed just after their last use of a lock, while they still keep it."""
    ann = bench_of().open("ann")
    assert ann.attach(*kind).keep(77)
    losses = Losses()
    losses.note_expired(*ann.bench.expire(ann).expired)
    assert (losses.expired, losses.expired_holding) == (1, 0)


def test_all_losses_are_counted_and_only_latest_are_kept() -> None:
    losses = Losses()
    for number in range(LOSSES_MAX + 1):
        losses.note_forced(f"release {number}", "n")
    assert (losses.expired, losses.forced, losses.last_forced) == (0, LOSSES_MAX + 1, f"release {LOSSES_MAX}")
    assert len(losses.latest) == LOSSES_MAX
    assert losses.latest[0] == Loss("forced", "release 1", "n")
