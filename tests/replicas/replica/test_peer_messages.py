# SPDX-License-Identifier: Apache-2.0
"""The codec for messages between replicas."""

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack
from dthreading.wire.messages import Wait, Waits
from replicas.machine.audit import FORM
from replicas.paxos.messages import Chosen, Fetch
from replicas.paxos.values import Ballot
from replicas.replica import peer_messages
from replicas.replica.peer_messages import (
    AuditDigests,
    ConfirmKeepalive,
    KeepaliveConfirmed,
    Learning,
    MemberQuery,
    MemberReply,
    PeerMessage,
    SnapshotPart,
    SnapshotRequest,
    codec,
)


@pytest.mark.parametrize(
    ("tag", "message"),
    [
        (160, peer_messages.Forward(1, 2, (b"command",))),
        (161, ConfirmKeepalive(1, 2)),
        (162, KeepaliveConfirmed(1, 2)),
        (163, SnapshotRequest(1, 2)),
        (164, SnapshotPart(1, b"header", 2, b"data", True, 6)),
        (165, Learning(1, 2, 3)),
        (166, MemberQuery(1, "members.list", ())),
        (167, MemberReply(1, {"done": True})),
        (168, peer_messages.AuditDigests(1, 2, b"")),
        (169, peer_messages.Missed(1)),
        (170, peer_messages.Blocked(Waits(1, (Wait(2, 3, 4, False, True, ("app.py:5",)),), ()), (6,))),
    ],
)
def test_message_keeps_tag_of_released_versions(tag: int, message: PeerMessage) -> None:
    body = pack((tag, *message))
    assert codec.encode(message) == body
    decoded = codec.decode(body)
    assert (type(decoded), decoded) == (type(message), message)


@pytest.mark.parametrize("message", [Fetch(-1), SnapshotRequest(1, -1), Learning(-1, 0)])
def test_negative_number_is_rejected(message: PeerMessage) -> None:
    with pytest.raises(ProtocolError):
        codec.decode(codec.encode(message))


@pytest.mark.parametrize(
    "message", [ConfirmKeepalive(1, -1), KeepaliveConfirmed(1, -1), MemberQuery(-1, "", ()), MemberReply(-1, None)]
)
def test_negative_number_relayed_from_client_is_accepted(message: PeerMessage) -> None:
    """Otherwise a client could close the link between two replicas."""
    assert codec.decode(codec.encode(message)) == message


def test_decode_applies_peer_checks() -> None:
    with pytest.raises(ProtocolError, match="2 kinds for 1 values"):
        codec.decode(codec.encode(Chosen(1, b"\x01\x01", (b"value",), 1, Ballot(1, 1))))


def test_digest_message_is_validated_on_decode() -> None:
    account = AuditDigests(7, FORM, bytes(32))
    assert codec.decode(codec.encode(account)) == account
    with pytest.raises(Exception, match="31 bytes of parts"):
        codec.decode(codec.encode(account._replace(parts=bytes(31))))
