# SPDX-License-Identifier: Apache-2.0
"""The programs of docs/coordination.md print what the page says."""

import pytest

from tests.system.guides.reader import Reader

PAGE = "coordination.md"
pytestmark = pytest.mark.deep

ALL = "[0, 1, 2, 3, 4, 5]"


def test_service_reassigns_the_partitions_of_a_killed_leader(reader: Reader) -> None:
    reader.follow(up_to="service.py bob")
    reader.wait_for("ann.log", ALL)
    reader.follow(up_to="tail -q")
    reader.wait_for("ann.log", "[0, 2, 4]")
    reader.wait_for("bob.log", "[1, 3, 5]")
    reader.follow(up_to="tail -n")
    reader.wait_for("bob.log", ALL)
    reader.follow()
    assert not reader.errors()
