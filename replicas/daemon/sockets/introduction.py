# SPDX-License-Identifier: Apache-2.0
"""The first frame on a link between replicas, and the rules by which the receiver accepts or refuses the link."""

from typing import Final, NamedTuple

from dthreading.wire import limits
from dthreading.wire.codec import Codec
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import GIVEN_UP, LATER, PeerRefusal, given_up

__all__ = ["Introduction", "admit_peer", "introductions"]

WRONG_GROUP: Final = "wrong_group"
"""The code of a refusal that is due to the replicas' configuration."""


INTRODUCTION_TAG: Final = 100
"""Identifies an `Introduction` on the wire. No other message on a link may have this tag."""


class Introduction(NamedTuple):
    """Sent by the dialing replica after the handshake. `cluster` is "" while it belongs to no formed group."""

    cluster: str
    replica: int
    incarnation: bytes
    """Identifies the sender's data directory, so that a replica that has lost its disk is recognized."""
    to: int
    """The id of the replica that the sender means to reach."""
    address: str = ""
    """Where the sender listens, for a receiver that does not know it yet."""


def _excess_length(introduction: Introduction) -> str | None:
    """The codec's validator. Returns the length of an overlong field as text for the error; None if there is none.

    The lengths are limited because a refusal quotes from the introduction, and must fit a frame.
    """
    longest = max(map(len, (introduction.cluster, introduction.incarnation, introduction.address)))
    if longest > limits.NAME_BYTES_MAX:
        return f"{longest} characters"
    return None


introductions: Final[Codec[Introduction]] = Codec(
    {INTRODUCTION_TAG: Introduction},
    natural=[Introduction],  # negative ids are refused
    validators={Introduction: _excess_length},
)


def admit_peer(introduction: Introduction, own: int, core: Replica | None, *, is_founder: bool) -> PeerRefusal | None:
    """Decides whether a peer's link is accepted. Returns the refusal, or None if it is accepted.

    If both are in the group, an accepted peer's address is also passed to `core.known_peers`.

    A refusal's code is LATER if a retry may succeed, GIVEN_UP if our group has replaced the peer's, and WRONG_GROUP if
    the two are misconfigured. A peer of our own group is also checked by `core.known_peers`, which has further codes.

    Args:
        introduction: what the peer says of itself.
        own: this replica's id; 0 while it has none.
        core: this replica; None while it is in no group.
        is_founder: whether this replica forms its group or has formed it, rather than joined it.

    """
    if not own:
        return PeerRefusal(LATER, "this replica is being admitted")
    group = core.paxos.configuration.cluster if core is not None else ""
    if refusal := _check_same_group(introduction, group):
        return refusal
    if refusal := _check_ids(introduction, own, is_founder=is_founder):
        return refusal
    source = introduction.replica
    if not is_founder:  # only founders are linked before both are in the group
        if not group:
            return PeerRefusal(WRONG_GROUP, f"replica {own} is in no group")
        if not introduction.cluster:
            return PeerRefusal(WRONG_GROUP, f"replica {source} is in no group")
    if core is None or not introduction.cluster:  # the group is being formed, so there is no membership to check
        return None
    refusal = core.known_peers.refusal_reason(source, introduction.incarnation, core.machine)
    if refusal is None:
        core.known_peers.met(source, introduction.address, core.machine)
    return refusal


def _check_same_group(introduction: Introduction, group: str) -> PeerRefusal | None:
    """Refuses a peer of another group than ours. Passes if either is in no group."""
    source = introduction.replica
    peer_group = introduction.cluster
    if not group or not peer_group:
        return None
    if message := given_up(source, peer_group, group):
        return PeerRefusal(GIVEN_UP, message)
    if peer_group != group:
        return PeerRefusal(WRONG_GROUP, f"replica {source} belongs to the group {peer_group}, this one to {group}")
    return None


def _check_ids(introduction: Introduction, own: int, *, is_founder: bool) -> PeerRefusal | None:
    """Refuses a peer that means to reach another replica, or has our id."""
    source = introduction.replica
    target = introduction.to
    may_replace_target = target < own and not is_founder  # a replacement joins, and gets a higher id
    if may_replace_target and introduction.cluster:
        return PeerRefusal(LATER, f"replica {own} is about to take the place of replica {target} here")
    if target != own:
        return PeerRefusal(WRONG_GROUP, f"replica {source} means to reach replica {target}, and this is replica {own}")
    if source == own:
        return PeerRefusal(WRONG_GROUP, f"it calls itself replica {own}, as this one does")
    return None
