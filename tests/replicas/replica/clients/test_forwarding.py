# SPDX-License-Identifier: Apache-2.0
"""A follower forwards any number of pending commands completely, in order and within the message size limits."""

import itertools
import random

import pytest

from dthreading.wire.limits import FRAME_BYTES_MAX
from dthreading.wire.messages import Close
from replicas.paxos.messages import Accepted
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.forwarding import (
    FORWARD_BODIES_MAX,
    FORWARD_BYTES_MAX,
    RETRY_MS,
    Forwarding,
    IncomingStreams,
)
from replicas.replica.peer_messages import Forward, Missed, codec
from tests.replicas.replica.harness import Group, other_than


def passing(bodies: list[bytes]) -> tuple[ClientTable, Forwarding]:
    """A follower with a known leader and these pending commands."""
    client_table = ClientTable()
    forwarding = Forwarding(client_table, 0, 0)
    forwarding.begin(0)
    for body in bodies:
        assert client_table.add(body, 1)
        forwarding.add(body)
    return client_table, forwarding


def said(forwards: list[Forward]) -> list[bytes]:
    return [body for forward in forwards for body in forward.bodies]


@pytest.mark.parametrize(
    "sizes",
    [
        [10] * 3,
        [10] * FORWARD_BODIES_MAX,
        [10] * (2 * FORWARD_BODIES_MAX + 1),
        [FORWARD_BYTES_MAX // 2 + 1] * 5,
        [FORWARD_BYTES_MAX + 5, 10, FORWARD_BYTES_MAX + 5],
        [FORWARD_BYTES_MAX - 10, 10, 10],
    ],
)
def test_commands_are_forwarded_in_order_within_size_limits(sizes: list[int]) -> None:
    bodies = [index.to_bytes(4, "big") + bytes(size - 4) for index, size in enumerate(sizes)]
    _, forwarding = passing(bodies)
    assert forwarding.unsent
    forwards = forwarding.take()
    assert said(forwards) == bodies
    assert [forward.number for forward in forwards] == list(range(len(forwards)))
    assert len({forward.stream for forward in forwards}) == 1
    for forward in forwards:
        assert forward.bodies
        assert len(forward.bodies) <= FORWARD_BODIES_MAX
        assert sum(map(len, forward.bodies)) <= FORWARD_BYTES_MAX or len(forward.bodies) == 1
        assert len(codec.encode(forward)) <= FRAME_BYTES_MAX
    for before, after in itertools.pairwise(forwards):
        together = [*before.bodies, after.bodies[0]]
        assert len(together) > FORWARD_BODIES_MAX or sum(map(len, together)) > FORWARD_BYTES_MAX, "as few as may be"
    assert not forwarding.unsent
    assert forwarding.take() == []


def test_stalled_stream_restarts_with_all_pending_commands() -> None:
    client_table, forwarding = passing([b"one", b"two", b"three"])
    (first,) = forwarding.take()
    assert forwarding.pop_applied(b"two", RETRY_MS - 1)[0] == 1
    forwarding.retry(2 * RETRY_MS - 2)
    assert not forwarding.unsent, "the stream makes progress"
    forwarding.retry(2 * RETRY_MS - 1)
    (again,) = forwarding.take()
    assert again.bodies == (b"one", b"three")
    assert again.number == 0
    assert again.stream > first.stream
    for body in (b"one", b"three"):
        assert forwarding.pop_applied(body, 2 * RETRY_MS)[0] == 1
    forwarding.retry(9 * RETRY_MS)
    assert not forwarding.unsent, "nothing is pending"
    assert not client_table.pending


def test_stream_id_increases_across_restarts() -> None:
    """The id cannot rely on the monotonic clock, which restarts with the machine."""
    before = Forwarding(ClientTable(), 0, 1_000)
    for now_ms in (5, 5, 6):
        before.begin(now_ms)
    before.add(b"before")
    after = Forwarding(ClientTable(), 0, 2_000)
    after.begin(5)
    after.add(b"after")
    assert after.take()[0].stream > before.take()[0].stream


def test_leader_accepts_stream_without_gaps_or_duplicates() -> None:
    """Whatever is lost, the leader accepts a prefix of the stream."""
    rng = random.Random(7)
    streams, taken = IncomingStreams(), dict[tuple[int, int], list[int]]()
    for stream in range(200):
        source = stream % 3
        for number in range(rng.randint(1, 6)):
            if rng.random() < 0.3:
                continue
            if streams.try_accept(source, Forward(stream, number, (b"x",))):
                taken.setdefault((source, stream), []).append(number)
    assert sum(map(len, taken.values())) > 100
    assert all(numbers == list(range(len(numbers))) for numbers in taken.values())
    assert not streams.try_accept(0, Forward(999, 1, (b"x",)))
    assert streams.try_accept(1, Forward(1000, 0, (b"x",)))
    streams.clear()
    assert not streams.try_accept(1, Forward(1000, 1, (b"x",))), "a new leadership restarts every stream"


def test_leader_sends_missed_only_for_gaps() -> None:
    streams = IncomingStreams()

    def heard(stream: int, number: int) -> Missed | None:
        forward = Forward(stream, number, (b"x",))
        return None if streams.try_accept(1, forward) else streams.gap(1, forward)

    assert heard(5, 2) == Missed(5), "its beginning has not come"
    assert [heard(6, 0), heard(6, 1)] == [None, None]
    assert heard(6, 3) == Missed(6)
    assert heard(6, 1) is None, "a copy"
    assert heard(5, 3) is None, "late: another stream has begun since"
    assert heard(6, 2) is None
    assert heard(7, 1) == Missed(7)


def test_stream_restarts_once_after_gap() -> None:
    _, forwarding = passing([b"one"])
    (lost,) = forwarding.take()
    forwarding.missed(lost.stream)
    assert not forwarding.unsent, "restarts are rate-limited"
    forwarding.retry(20)
    (again,) = forwarding.take()
    assert (again.number, again.bodies) == (0, (b"one",))
    assert again.stream > lost.stream
    forwarding.missed(lost.stream)
    forwarding.retry(40)
    assert not forwarding.unsent, "the gap was closed"


def test_stream_restarts_after_gap_with_nothing_pending() -> None:
    """Otherwise the next command would follow the gap and be rejected too."""
    client_table, forwarding = passing([b"one"])
    (lost,) = forwarding.take()
    assert forwarding.pop_applied(b"one", 1)[0] == 1
    forwarding.missed(lost.stream)
    forwarding.retry(20)
    client_table.add(b"two", 1)
    forwarding.add(b"two")
    (after,) = forwarding.take()
    assert (after.number, after.bodies) == (0, (b"two",))


def test_cancelled_command_is_not_forwarded() -> None:
    client_table, forwarding = passing([b"kept", b"cancelled"])
    forwarding.cancel(b"cancelled")
    assert said(forwarding.take()) == list(client_table.pending) == [b"kept"]


def test_follower_drops_a_command_that_was_forwarded_to_it() -> None:
    """Its sender forwards it again to the leader, and a copy that waited here could overtake earlier commands."""
    group = Group()
    leader = group.leader()
    follower = group.replicas[other_than(leader)]
    follower.on_peer_message(leader, Forward(1, 0, (b"a command",)))
    assert not follower.due


def test_time_without_commands_does_not_count_as_a_stall() -> None:
    client_table, forwarding = passing([])
    forwarding.retry(5 * RETRY_MS)
    client_table.add(b"one", 1)
    forwarding.add(b"one")
    forwarding.retry(6 * RETRY_MS)
    assert forwarding.take() == [Forward(1, 0, (b"one",))]
    forwarding.retry(7 * RETRY_MS - 1)
    assert not forwarding.unsent


@pytest.mark.parametrize("was_follower", [False, True])
def test_leader_has_nothing_to_forward(was_follower: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own commands may be pending for long, or may date from before its election."""
    monkeypatch.setattr("replicas.replica.clients.forwarding.RETRY_MS", 20)
    group = Group()
    replica = group.replicas[1]
    if not was_follower:
        group.leader()
        group.held = {Accepted}
    replica.submit_own(Close(999))
    assert group.leader() == 1
    group.pass_ms(100)
    assert not replica.due
