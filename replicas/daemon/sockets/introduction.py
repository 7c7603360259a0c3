# SPDX-License-Identifier: Apache-2.0
"""The first frame on a link between replicas, and the rules by which the receiver accepts or refuses the link."""

from __future__ import annotations

from typing import Final, NamedTuple

from dthreading.wire import limits
from dthreading.wire.codec import Codec
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import GIVEN_UP, LATER, PeerRefusal, given_up

__all__ = ["Introduction", "admit_peer", "introductions"]


class Introduction(NamedTuple):
    """Sent by the dialing replica after the handshake. `cluster` is "" while it belongs to no formed group."""

    cluster: str
    replica: int
    incarnation: bytes
    to: int
    address: str = ""
    """Where the sender listens, for a receiver that does not know it yet."""


def _too_long(introduction: Introduction) -> str | None:
    """A refusal quotes these fields, and has to fit one frame."""
    longest = max(map(len, (introduction.cluster, introduction.incarnation, introduction.address)))
    return f"{longest} characters" if longest > limits.NAME_BYTES_MAX else None


introductions: Final[Codec[Introduction]] = Codec(
    {100: Introduction}, natural=[Introduction], validators={Introduction: _too_long}
)


def admit_peer(introduction: Introduction, own: int, core: Replica | None, *, is_founder: bool) -> PeerRefusal | None:
    """Why the link is refused; None if it is accepted, and then `core` has noted the peer's address.

    Args:
        introduction: what the peer says of itself.
        own: this replica's id; 0 while it has none.
        core: this replica; None while it is in no group.
        is_founder: whether this replica forms its group or has formed it, rather than joined it.

    """
    source = introduction.replica
    if not own:
        return PeerRefusal(LATER, "this replica is being admitted")
    group = core.paxos.configuration.cluster if core is not None else ""
    if group and introduction.cluster and (message := given_up(source, introduction.cluster, group)):
        return PeerRefusal(GIVEN_UP, message)
    if group and introduction.cluster not in {"", group}:
        reason = f"replica {source} belongs to the group {introduction.cluster}, this one to {group}"
    elif introduction.to < own and introduction.cluster and not is_founder:
        return PeerRefusal(LATER, f"replica {own} is about to take the place of replica {introduction.to} here")
    elif introduction.to != own:
        reason = f"replica {source} means to reach replica {introduction.to}, and this is replica {own}"
    elif source == own:
        reason = f"it calls itself replica {own}, as this one does"
    elif not is_founder and not (group and introduction.cluster):
        reason = f"replica {source if group else own} is in no group"
    elif core is None or not introduction.cluster:
        return None
    else:
        refusal = core.known_peers.refusal_reason(source, introduction.incarnation, core.machine)
        if refusal is None:
            core.known_peers.met(source, introduction.address, core.machine)
        return refusal
    return PeerRefusal("wrong_group", reason)
