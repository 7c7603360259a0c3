# SPDX-License-Identifier: Apache-2.0
"""The shortcuts of `ReplicaOutput`. The daemon would skip the work in a field that they overlook."""

import pytest

from replicas.replica.output import ReplicaOutput

PLAIN_FIELDS = {"persist", "send_now", "send_after_sync", "to_clients"}


def test_new_output_is_empty_and_plain() -> None:
    output = ReplicaOutput()
    assert output.is_empty
    assert output.is_plain


@pytest.mark.parametrize("field", [name for name in ReplicaOutput.__slots__ if name != "batch"])
def test_output_with_a_field_set_is_plain_only_for_messages_and_records(field: str) -> None:
    output = ReplicaOutput()
    setattr(output, field, [object()])
    assert not output.is_empty
    assert output.is_plain == (field in PLAIN_FIELDS)


def test_empty_links_are_a_change() -> None:
    """The last other member has left."""
    output = ReplicaOutput()
    output.links = {}
    assert not output.is_plain
