# SPDX-License-Identifier: Apache-2.0
"""The output that consensus hands to its replica."""

import pytest

from replicas.paxos.consensus import Consensus, Output
from tests.replicas.paxos.harness import accept, core


@pytest.mark.parametrize("field", [name for name in Output.__slots__ if name != "batch"])
def test_output_with_any_field_set_is_not_empty(field: str) -> None:
    output = Output()
    if field == "fetch_snapshot_from":
        output.fetch_snapshot_from = 2
    else:
        getattr(output, field).append(object())
    assert not output.is_empty
    assert Output().is_empty


def test_batch_is_numbered_only_when_there_is_something_to_persist() -> None:
    paxos: Consensus = core()
    for slot in (1, 2):
        paxos.step(2, accept((1, 2), slot, b"value"))
        output = paxos.take()
        assert output.persist
        assert output.batch == slot
        output = paxos.take()
        assert output.is_empty
        assert output.batch == 0
