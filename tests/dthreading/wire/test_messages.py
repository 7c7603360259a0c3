# SPDX-License-Identifier: Apache-2.0
"""Fields travel by position, so these messages must keep the layout that released versions and stored logs have."""

import msgpack
import pytest

from dthreading.wire import messages as wire
from dthreading.wire.codec import TAGS, decode, encode

RELEASED = [
    (wire.Hello(magic="m", version=1, role=wire.ConnectorRole.ADMIN, nonce=b"n"), [1, "m", 1, 2, b"n"]),
    (wire.Welcome(cluster="g", replica=1, leader="a", servers=("b",)), [4, "g", 1, "a", ["b"]]),
    (wire.Rejected(code="c", reason="r"), [5, "c", "r"]),
    (wire.Open(nonce=b"n", ttl_ms=500, namespace="s", label="l"), [10, b"n", 500, "s", "l"]),
    (wire.Resume(session=1, nonce=b"n"), [11, 1, b"n"]),
    (wire.Close(session=1), [12, 1]),
    (
        wire.Attach(
            session=1,
            handle=3,
            namespace="s",
            name="n",
            kind="k",
            arguments=(5,),
            lifetime=wire.Lifetime.PRIVATE,
            create=True,
        ),
        [13, 1, 3, "s", "n", "k", [5], 2, True],
    ),
    (wire.Attach(1, 3, "s", "n", "k", (), 0, create=True, detaches=2), [13, 1, 3, "s", "n", "k", [], 0, True, 2]),
    (wire.Detach(session=1, handle=2), [14, 1, 2]),
    (
        wire.Call(session=1, call_slot=2, number=3, handle=4, operation="o", arguments=(5,), tell=True),
        [15, 1, 2, 3, 4, "o", [5], True],
    ),
    (wire.Withdraw(session=1, call_slot=2, number=3, undo=True), [16, 1, 2, 3, True]),
    (wire.Acknowledge(session=1, answers=((2, 3),)), [17, 1, [[2, 3]]]),
    (wire.Keepalive(session=1, beat=2), [20, 1, 2]),
    (wire.Opened(nonce=b"n", session=1, ttl_ms=500), [30, b"n", 1, 500]),
    (wire.Reply(call_slot=3, number=4, status=wire.Status.PARKED, value=None), [33, 3, 4, 2, None]),
    (wire.Alive(session=1, beat=2), [34, 1, 2]),
]


@pytest.mark.parametrize(("message", "array"), RELEASED, ids=[type(message).__name__ for message, _ in RELEASED])
def test_message_keeps_released_layout(message, array):
    found = decode(msgpack.packb(array))
    assert (type(found), found) == (type(message), message)
    assert msgpack.unpackb(encode(found)) == array


def test_each_message_has_one_tag():
    assert sorted(cls.__name__ for cls in TAGS.values()) == sorted(cls.__name__ for cls in wire.Message.__args__)


def test_each_command_but_open_names_its_session_first():
    assert set(wire.COMMANDS) == set(wire.Command.__args__)
    assert {cls._fields[0] for cls in wire.COMMANDS if cls is not wire.Open} == {"session"}
