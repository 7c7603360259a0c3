# SPDX-License-Identifier: Apache-2.0
"""The parts in which a leader's state travels count only as an unbroken row."""

from replicas.migration.state_parts import StateParts


def test_parts_that_directly_follow_their_slot_are_joined() -> None:
    parts = StateParts()
    assert parts.add(10, b"one", applied=11)
    assert parts.add(10, b"two", applied=12)
    assert parts.joined() == b"onetwo"


def test_part_behind_another_entry_is_refused() -> None:
    """The adopted state would undo that entry."""
    parts = StateParts()
    assert parts.add(10, b"one", applied=11)
    assert not parts.add(10, b"two", applied=13)
