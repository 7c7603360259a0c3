# SPDX-License-Identifier: Apache-2.0
"""How the group's row stores its doubt."""

import pytest

from replicas.postgres.consensus.requests import Doubt, Location, TakeTerm
from replicas.postgres.statements import bind_request, parse_doubt

HERE = Location("7/5/16384", "00000002")


@pytest.mark.parametrize("doubt", Doubt)
def test_doubt_is_read_as_it_was_stored_in_a_value_that_the_previous_release_knows(doubt: Doubt) -> None:
    *_, stored, system, timeline = bind_request(TakeTerm(1, 2, 3, doubt), "group", 3, HERE).parameters
    assert int(stored) in {0, 2, 3}
    assert parse_doubt(int(stored), system.decode(), timeline.decode()) == (doubt, HERE)


def test_stored_failover_to_a_synchronous_standby_is_a_possible_loss() -> None:
    assert parse_doubt(1, HERE.system, HERE.timeline) == (Doubt.LOSS, HERE)
