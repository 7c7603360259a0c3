# SPDX-License-Identifier: Apache-2.0
"""The encoding of the commands in the log."""

import pytest

from dthreading.wire import codec as client_codec
from dthreading.wire import messages as wire
from dthreading.wire.codec import pack
from replicas.machine import log_commands
from replicas.machine.log_commands import codec, decode_or_none, may_be_method_call


@pytest.mark.parametrize(
    ("tag", "command"),
    [
        (200, log_commands.Expire(session=1, epoch=2, round=3, replica=4)),
        (216, log_commands.Died(session=1, epoch=2, round=3, replica=4)),
        (217, log_commands.Finish(owner="n", epoch=2, ago_ms=5, round=3, replica=4)),
        (218, log_commands.Requested(line="backup was requested: operator", replica=4)),
        (201, log_commands.Reset(owner="n", epoch=2, round=3, replica=4)),
        (202, log_commands.Delete(namespace="n", name="x")),
        (203, log_commands.Admit(address="r4", incarnation=b"disk", replaces=2, asked=True)),
        (228, log_commands.LoggedCalls(1, (2, 3), b"sizes", b"bodies", b"putters", 4, ((5, 6),), ((5, 7, 8),))),
        (227, log_commands.Revoke(grant_id="7c1e")),
        (204, log_commands.Dismiss(replica=4)),
        (205, log_commands.Audit(sessions=((1, (2, 3)),), objects=(4,))),
        (206, log_commands.Define(namespace="n", version=1, program=b"program", replaces=False)),
        (207, log_commands.Forget(namespace="n", name="shop.Cart")),
        (208, log_commands.Tick(now_ms=1000)),
        (209, log_commands.Move(namespace="n", name="x", to="other")),
        (210, log_commands.Inherit(until=7)),
        (211, log_commands.Hears(sessions=(1, 2), round=3, replica=4)),
        (212, log_commands.Forced(session=1, namespace="n", name="x", fence=2, by="operator")),
        (
            213,
            log_commands.Ran(1, (2,), (3, 4, 5), (b"call",), ((0, (1, 2, 3), None),), b"", 0, True, 6, None, False, ""),
        ),
        (214, log_commands.Adopt(slot=7, state=b"state")),
        (219, log_commands.StatePart(slot=7, data=b"part")),
        (225, log_commands.SteadyClock(ahead_us=1, wall_lead_ms=2, round=3, replica=4)),
        (220, log_commands.TakeBack(session=1, calls=((2, 3),), unused=(4,), round=5, replica=6)),
        (224, log_commands.RaiseFences(floor=1)),
        (215, log_commands.Time(1, 2, 3, 4, 5, round=6, replica=7, is_leaders=True)),
    ],
)
def test_leader_command_keeps_its_stored_tag(tag: int, command: log_commands.Logged) -> None:
    """Existing logs contain these bytes."""
    stored = pack((tag, *command))
    assert codec.encode(command) == stored
    decoded = decode_or_none(stored)
    assert (type(decoded), decoded) == (type(command), command)


def test_client_frame_is_a_log_command_as_it_is() -> None:
    call = wire.Call(1, 0, 1, 1, "acquire", (True, 1), False)
    assert decode_or_none(client_codec.encode(call)) == call


@pytest.mark.parametrize(
    "body",
    [b"", b"\xc1", pack((199,)), pack((204,)), pack((204, "four")), client_codec.encode(wire.Keepalive(1, 1))],
    ids=["empty", "not msgpack", "unknown tag", "missing field", "wrong type", "message that is never logged"],
)
def test_decode_or_none_returns_none_for_invalid_body(body: bytes) -> None:
    assert decode_or_none(body) is None


@pytest.mark.parametrize("number", [1, 2**64 - 1])
def test_may_be_method_call_finds_operation_after_numbers_of_any_size(number: int) -> None:
    call = wire.Call(number, number, number, number, "call", ("add", b""), False)
    assert may_be_method_call(client_codec.encode(call))


def test_may_be_method_call_does_not_search_large_arguments() -> None:
    put = wire.Call(1, 0, 1, 1, "put", (True, bytes(100) + pack("call")), False)
    assert not may_be_method_call(client_codec.encode(put))


def test_prefixes_match_only_their_commands() -> None:
    prefixes = log_commands.prefixes_of(wire.Close, log_commands.Dismiss)
    commands = wire.Close(1), log_commands.Dismiss(1), log_commands.Tick(1), wire.Detach(1, 2)
    assert [codec.encode(command).startswith(prefixes) for command in commands] == [True, True, False, False]


@pytest.mark.parametrize(
    ("session", "fence", "action"),
    [(1, 2, "RELEASE_HOLD"), (0, 2, "RELEASE_HOLD"), (1, 0, "END_SESSION"), (0, 0, "DELETE_OBJECT")],
)
def test_forced_action_follows_from_the_fields_that_are_zero(session: int, fence: int, action: str) -> None:
    assert log_commands.Forced(session, "n", "x", fence, "operator").action.name == action
