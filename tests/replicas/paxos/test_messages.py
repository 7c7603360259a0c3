# SPDX-License-Identifier: Apache-2.0
"""The tags of Paxos messages on the wire."""

from replicas.paxos.messages import MESSAGES, Accept


def test_message_tags_are_unique_and_in_range() -> None:
    """Tags 1 to 19 are reserved for consensus."""
    assert len(set(MESSAGES.values())) == len(MESSAGES)
    assert all(0 < tag < 20 for tag in MESSAGES)
    assert MESSAGES[5] is Accept
