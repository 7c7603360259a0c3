# SPDX-License-Identifier: Apache-2.0
"""Simulations of programs in a group with tiny quotas."""

from unittest import mock

import pytest

from dthreading._client.session.attachments import Attachments
from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

QUOTAS = Options("quotas")


@pytest.mark.parametrize(("seed", "quota"), [(1, "queued_bytes_per_namespace_max"), (2, "objects_per_namespace_max")])
def test_quota_makes_room_or_refuses(seed: int, quota: str) -> None:
    seen = run_group(seed, QUOTAS).kernel.seen
    assert seen["quotas: a finished run has made room"]
    assert seen[f"quotas: {quota}"]


@pytest.mark.deep
def test_object_works_after_the_refusal_of_its_attach_was_lost() -> None:
    forget = Attachments.forget_unbound
    with mock.patch.object(Attachments, "forget_unbound", autospec=True, side_effect=forget) as spy:
        run_group(2367462386, QUOTAS)
    assert spy.called, "this seed no longer reaches a handle that was never bound"


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(3, 3 + 4 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, QUOTAS)
