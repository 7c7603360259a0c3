# SPDX-License-Identifier: Apache-2.0
"""Which replica is dialed next: the leader first, then the others in order, with backoff once all have failed."""

from itertools import pairwise

import pytest

from dthreading._client.discovery.endpoints import AVOID_S, DELAY_MAX_S, RECONNECT_PAUSE_S_MAX, Route


def route(*servers: str) -> Route:
    return Route(servers or ("a:1", "b:1", "c:1"), lambda: 0.0)


def test_first_round_tries_servers_in_order_without_delay() -> None:
    way = route()
    tried = []
    for _ in range(3):
        tried.append(way.next(10.0))
        if len(tried) < 3:
            way.failed(tried[-1], 10.0)
            assert way.dial_at == 10.0
    assert tried == ["a:1", "b:1", "c:1"]


def test_backoff_grows_to_limit_after_failed_rounds() -> None:
    way = route()
    pauses = []
    for _ in range(60):
        way.failed(way.next(0.0), 0.0)
        pauses.append(way.dial_at)
    assert pauses[1] == 0.0
    assert 0.0 < pauses[2] <= pauses[5] <= pauses[-1] <= DELAY_MAX_S


def test_success_resets_backoff() -> None:
    way = route("a:1")
    for _ in range(10):
        way.failed(way.next(0.0), 0.0)
    way.next(0.0)
    way.succeeded("a:1")
    way.lost(5.0)
    assert way.dial_at == 5.0


def test_leader_is_preferred_even_if_not_configured() -> None:
    way = route()
    way.set_leader("z:9")
    assert way.should_reconnect("a:1", "a:1", 0.0)
    assert way.next(0.0) == "z:9"
    assert not way.should_reconnect("z:9", "z:9", 0.0)
    assert not way.should_reconnect("localhost:9", "z:9", 0.0), "both names mean one server"


def test_unreachable_leader_is_avoided_temporarily() -> None:
    """Every follower keeps naming it, so the client would otherwise dial no other server."""
    way = route()
    way.set_leader("b:1")
    assert way.next(0.0) == "b:1"
    way.failed("b:1", 0.0)
    way.set_leader("b:1")
    assert way.next(1.0) == "a:1"
    assert not way.should_reconnect("a:1", "a:1", 1.0)
    assert way.should_reconnect("a:1", "a:1", AVOID_S + 0.1)


def test_accepted_client_moves_at_once_to_a_leader_that_has_just_failed() -> None:
    """The attempt may have failed only because the election was slow."""
    way = route()
    way.set_leader("b:1")
    way.failed(way.next(0.0), 0.0)
    follower = way.next(0.1)
    way.set_leader("b:1")
    way.succeeded(follower)
    assert way.should_reconnect(follower, follower, 0.2)
    way.lost(0.3)
    assert way.next(0.3) != "b:1", "a client without a connection still avoids it"


def lose_leader(way: Route, now: float, *, named: tuple[str, ...]) -> str:
    """Fail a working connection to the leader b:1. Return the follower that accepts us after it has named leaders."""
    way.set_leader("b:1")
    way.succeeded(way.next(now))
    way.lost(now)
    way.failed("b:1", now)
    follower = way.next(now)
    for leader in named:
        way.set_leader(leader)
    way.succeeded(follower)
    return follower


def test_client_stays_at_a_follower_after_each_failed_connection_to_the_leader() -> None:
    """The path to the leader may carry a handshake but no large answer, which a follower then needs time to send."""
    way = route()
    for now in 10.0, 20.0:
        follower = lose_leader(way, now, named=("b:1",))
        assert not way.should_reconnect(follower, follower, now + AVOID_S)
        assert way.next_reconnect_at(now) is None, "a timed return would cut off every answer that takes longer"
        assert way.should_reconnect(follower, follower, now + AVOID_S + 0.1)


@pytest.mark.parametrize("named", [("c:1",), ("", "b:1")], ids=["successor", "elected again"])
def test_client_that_has_lost_the_leader_moves_at_once_after_an_election(named: tuple[str, ...]) -> None:
    way = route()
    follower = lose_leader(way, 10.0, named=named)
    assert way.should_reconnect(follower, follower, 10.0)


def test_client_of_a_group_of_one_keeps_the_address_that_works() -> None:
    way = route("published:1")
    for now in (0.0, 10.0):
        assert way.next(now) == "published:1"
        way.set_members(["advertised:1"])
        way.set_leader("advertised:1")
        assert not way.should_reconnect("published:1", "published:1", now)
        way.succeeded("published:1")
        way.lost(now + 1)


def test_client_moves_to_a_leader_that_is_not_the_only_member_that_it_knows() -> None:
    """A replica that is behind may list one member, and know of a later leader."""
    way = route("a:1")
    way.set_members(["a:1"])
    way.set_leader("b:1")
    assert way.should_reconnect("a:1", "a:1", 0.0)


def test_next_move_is_due_when_its_pause_ends() -> None:
    way = route()
    way.set_leader("b:1")
    assert way.next_reconnect_at(0.0) is None
    way.begin_reconnect(1.0)
    assert way.next_reconnect_at(2.0) == 1.0 + AVOID_S
    assert way.next_reconnect_at(1.0 + AVOID_S) is None, "a time in the past would keep the service thread awake"


def test_pause_between_failed_moves_doubles_to_limit() -> None:
    way = route()
    way.set_leader("b:1")
    begun = []
    for now in range(300):
        if way.should_reconnect("a:1", "a:1", now):
            assert way.begin_reconnect(now) == ("b:1", len(begun))
            begun.append(now)
    assert [later - earlier for earlier, later in pairwise(begun)] == [3, 6, 12, 24, 48, *[RECONNECT_PAUSE_S_MAX] * 3]


def test_pause_between_moves_ends_with_new_leader_or_success() -> None:
    way = route()
    way.set_leader("b:1")
    way.begin_reconnect(0.0)
    way.succeeded("a:1")
    assert not way.should_reconnect("a:1", "a:1", 1.0)
    way.set_leader("c:1")
    assert way.should_reconnect("a:1", "a:1", 1.0)
    assert way.begin_reconnect(1.0) == ("c:1", 0)
    way.succeeded("c:1")
    assert way.should_reconnect("a:1", "a:1", 2.0)
    assert way.begin_reconnect(2.0) == ("c:1", 0)


def test_failed_server_is_retried_after_the_others() -> None:
    """A client of an isolated leader does not wait twice for the same silent server."""
    way = route()
    way.set_leader("b:1")
    for server in ("b:1", "a:1", "c:1"):
        assert way.next(0.0) == server
        way.failed(server, 0.0)
    assert way.next(0.0) == "a:1", "all have failed, so there is no better one"


def test_empty_leader_address_clears_leader() -> None:
    way = route()
    way.set_leader("b:1")
    way.set_leader("")
    assert not way.should_reconnect("a:1", "a:1", 0.0)
    assert way.next(0.0) == "a:1"


def test_announced_members_follow_configured_and_get_replaced() -> None:
    way = route("a:1")
    way.set_members(["b:1", "a:1"])
    assert [way.next(0.0) for _ in range(3)] == ["a:1", "b:1", "a:1"]
    way.set_members(["c:1"])
    assert {way.next(0.0) for _ in range(4)} == {"a:1", "c:1"}


def test_new_dns_addresses_are_tried_before_old_members() -> None:
    """Each old member may be a machine that is gone, which takes seconds to find out."""
    way = Route(("locks.example.org",), lambda: 0.0)
    way.set_resolved(("a:1", "b:1"))
    way.set_members(("a:1", "b:1", "c:1"))
    assert [way.next(0.0) for _ in range(3)] == ["a:1", "b:1", "c:1"]
    way.set_resolved(("d:1", "e:1"))
    assert [way.next(0.0) for _ in range(6)] == ["d:1", "e:1", "a:1", "b:1", "c:1", "locks.example.org"]
    way.set_resolved(("e:1", "d:1"))
    assert way.next(0.0) == "e:1", "without new addresses the rotation continues"
