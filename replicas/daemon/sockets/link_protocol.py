# SPDX-License-Identifier: Apache-2.0
"""The rules for opening a link between two replicas, and for detecting that a link has died. `peers.py` uses them.

After the handshake, the dialing replica sends an `Introduction`. The receiver checks it with `admit_peer`, and refuses
a replica of another group, one that means to reach another member, or one that must no longer vote.

A link can die behind a TCP proxy, whose kernel goes on acknowledging all that we send. So a replica sends a *pulse*, a
small heartbeat frame, twice a second on each link that a peer has dialed. Pulses travel against the link's traffic and
wait for no disk, so normally only a dead link or a paused peer stops them.

A timeout alone would also end links that are merely slow. So after a silence, the dialer sends a *probe*: a new
connection, which only a running peer answers. A link that stays silent although its probe is answered is dead. Silence
is counted in checks, not in seconds, so that a pause of our own process does not count.
"""

from typing import Final, NamedTuple
lazy from asyncio import Task
lazy from collections.abc import Callable

from dthreading.wire import limits
from dthreading.wire.auth.handshake import NONCE_BYTES
from dthreading.wire.codec import Codec, encode
from dthreading.wire.messages import PROTOCOL_MAGIC, PROTOCOL_VERSION, ConnectorRole, Hello
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.streams import dial
from replicas.paxos.messages import Accepted
from replicas.paxos.values import NO_BALLOT
from replicas.replica.core import Replica
from replicas.replica.members.known_peers import GIVEN_UP, LATER, WRONG_GROUP, PeerRefusal, given_up_message
from replicas.replica.peer_messages import codec
lazy from dthreading.wire.auth.keys import Identity
lazy from replicas.daemon.process.loop import Loop
lazy from replicas.daemon.settings.address import Address

# --- introductions


INTRODUCTION_TAG: Final = 100
"""Identifies an `Introduction` on the wire. No other message on a link may have this tag."""


class Introduction(NamedTuple):
    """The first frame after the handshake, from the dialing replica. `cluster` is "" while that is in no group."""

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
        introduction: the peer's first frame.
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
        core.known_peers.record_introduction(source, introduction.address, core.machine)
    return refusal


def _check_same_group(introduction: Introduction, group: str) -> PeerRefusal | None:
    """Refuses a peer of another group than ours. Passes if either is in no group."""
    source = introduction.replica
    peer_group = introduction.cluster
    if not group or not peer_group:
        return None
    if message := given_up_message(source, peer_group, group):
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
        return PeerRefusal(WRONG_GROUP, f"it claims to be replica {own}, which is this replica's id")
    return None


# --- detecting a dead link

PULSE: Final = codec.encode(Accepted(NO_BALLOT, upto=0, received=0, heartbeat=0))
"""An `Accepted` without a ballot, which no replica sends otherwise."""

PROBE: Final = encode(Hello(PROTOCOL_MAGIC, PROTOCOL_VERSION, ConnectorRole.REPLICA, nonce=bytes(NONCE_BYTES)))
"""The only frame of a probe. A replica answers it with a pulse."""

PULSE_S: Final = 0.5
"""The interval of pulses, and of the checks for them."""

SILENT_CHECKS: Final = 4
"""A link is probed after 2 s. With the probe and an election, that must fit into two thirds of a default lease."""

LARGE_FRAME_BYTES: Final = 1 << 16
"""A smaller frame crosses even a link of 0.3 Mbit/s within SILENT_CHECKS."""

SETTLED_CHECKS: Final = 120
"""After a link has had pulses for a minute, earlier links that went silent no longer lengthen the wait."""

GRACE_S: Final = PULSE_S / 2
"""The time for a pulse to arrive that was sent before the answer to a probe."""

PROBE_S_MIN: Final = 5.0
"""The first timeout of a probe, which a proxy may have accepted without forwarding it."""

PROBE_S_MAX: Final = 20.0
"""The timeout doubles up to this, since probes pile up in a paused peer's backlog. More would delay a recovery."""


class LinkProbe(Connection):
    """A connection that ends at the peer's first answer. It never introduces us, so it does not replace the link."""

    __slots__ = ("_loop", "_task", "answered_s", "connected_s")

    def __init__(self, outgoing: Outgoing, loop: Loop) -> None:
        super().__init__(outgoing, limits.HANDSHAKE_FRAME_BYTES_MAX)
        self._loop = loop
        self._task: Task[None] | None = None
        self.connected_s: float | None = None
        """The time at which the socket was connected. The timeout begins then, so a slow lookup does not count."""
        self.answered_s: float | None = None
        self.on_frame = self._on_answer

    def start(self, address: Address, identity: Identity | None, *, relayed: bool) -> None:
        """Dials the peer as a link does, since a proxy may route by the TLS handshake. A failure closes the probe."""
        self._task = self._loop.spawn(self._connect(address, identity, relayed=relayed), f"probe {address}")

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self.abort()

    async def _connect(self, address: Address, identity: Identity | None, *, relayed: bool) -> None:
        try:
            await dial(self._loop, address, self, identity, relayed=relayed)
        except OSError:
            self.abort()
        else:
            self.connected_s = self._loop.time()

    def opened(self) -> None:
        self.send(PROBE)

    def _on_answer(self, _body: bytes) -> None:
        self.answered_s = self._loop.time()
        self.disconnect()


class LinkWatch:
    """Decides when the link to one peer is probed, and when it is dead. Each check calls `on_input` or `on_silence`."""

    def __init__(self, start_probe: Callable[[], LinkProbe]) -> None:
        self._start_probe = start_probe
        self._probe: LinkProbe | None = None
        self._probe_s = PROBE_S_MIN
        self._live_checks = 0
        """How many checks have found input since a link was last found dead."""
        self._silent_checks = 0
        """How many checks in a row have found no input."""
        self._large_frame_checks = SILENT_CHECKS
        """The silent checks before a link that has carried large frames is probed.

        The number doubles whenever such a link is found dead. A proxy that copies one direction at a time holds pulses
        back behind a large frame, and that frame would otherwise be cut off every time.
        """

    def on_input(self) -> None:
        """Notes that something has arrived since the last check."""
        self.reset()
        self._live_checks += 1
        if self._live_checks >= SETTLED_CHECKS:
            self._large_frame_checks = SILENT_CHECKS

    def on_silence(self, now_s: float, *, has_large_frames: bool) -> bool:
        """Notes that nothing has arrived since the last check. Returns whether the link is dead."""
        self._silent_checks += 1
        checks_max = self._large_frame_checks if has_large_frames else SILENT_CHECKS
        if self._silent_checks < checks_max:
            return False
        probe = self._probe
        if probe is None:
            self._probe = self._start_probe()
        elif probe.answered_s is not None:
            if now_s - probe.answered_s >= GRACE_S:
                self._live_checks = 0
                if has_large_frames:
                    self._large_frame_checks *= 2
                return True
        elif probe.closed:
            self._end_probe()
        elif probe.connected_s is not None and now_s - probe.connected_s >= self._probe_s:
            self._probe_s = min(2 * self._probe_s, PROBE_S_MAX)
            self._end_probe()
        return False

    def shorten_probe(self) -> None:
        """Resets the probe's timeout. The peer is known to be up, so a long unanswered probe is probably lost."""
        self._probe_s = PROBE_S_MIN

    def reset(self) -> None:
        """Forgets the present silence and its probe, because it is over or the link has ended."""
        self._silent_checks = 0
        self._probe_s = PROBE_S_MIN
        self._end_probe()

    def _end_probe(self) -> None:
        if self._probe is not None:
            self._probe.cancel()
            self._probe = None
