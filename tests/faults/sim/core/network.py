# SPDX-License-Identifier: Apache-2.0
"""The simulated network: one-way links that delay, lose, duplicate and reorder messages, and can be cut.

There are two modes. A stream keeps order and loses only what is in flight when the connection breaks, as TCP
does; the next message then opens a new connection. Messages of the old connection may arrive until the new one is
seen, never after. A datagram link loses, duplicates and reorders freely: more than our transport does, but the
protocol must tolerate it.

A client's connections are separate numbered streams that share one link.
"""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.trace_format import kind_of, words


@dataclass(slots=True, kw_only=True)
class LinkConditions:
    """The current network conditions."""

    streams: bool = True
    delay_us: tuple[int, int] = (100, 1_000)
    straggle: float = 0.0
    """The probability that a message takes up to a hundred times as long, delaying the rest of its stream."""
    lose: float = 0.0
    """The probability that a message is lost, which on a stream also breaks the connection."""
    double: float = 0.0


@dataclass(slots=True)
class Link:
    """One direction between two nodes."""

    connection: int = 0
    cut: bool = False
    lost_below: int = 0
    """Messages of connections older than this one are lost."""
    heard: int = 0
    """The newest connection that has delivered a message."""
    link_conditions: LinkConditions | None = None
    """The conditions of this link, if they differ from the network's."""
    last_fault_us: int = -1
    """When it was last cut, healed, broken or given its own conditions."""
    last_us: dict[int, int] = field(default_factory=dict)
    """When the last message of each stream arrives."""


class Trigger(NamedTuple):
    """A trigger that fires on the next message of a kind to or from some nodes."""

    kind: str
    nodes: frozenset[int]
    """The message must have one of these as its source or target."""
    loses: bool
    """Whether the message and its connection are lost; otherwise it is delivered first."""
    until_us: int
    strike: Callable[[int, int], None]
    """Called with the source and the target."""


STREAMS_MAX = 16
"""How many streams of a link are kept in order. Older ones have long ended."""


class Network:
    """Carries messages between numbered nodes."""

    def __init__(self, kernel: Kernel, link_conditions: LinkConditions, rng: random.Random | None = None) -> None:
        self.link_conditions = link_conditions
        self._kernel = kernel
        self._rng = rng if rng is not None else kernel.random
        self._receivers: dict[int, Callable[[int, Any], None]] = {}
        self._links: dict[tuple[int, int], Link] = {}
        self._triggers: list[Trigger] = []

    def attach(self, node: int, receive: Callable[[int, Any], None]) -> None:
        """`receive(source, message)` is called for each message that reaches `node`."""
        for other in self._receivers:
            self._links[other, node] = Link()
            self._links[node, other] = Link()
        self._receivers[node] = receive

    def send(self, source: int, target: int, message: Any, stream: int = 0) -> None:
        """Send a message. `stream` is a client's connection, or 0."""
        link = self._links.get((source, target))
        if link is None:
            return
        kernel, rng = self._kernel, self._rng
        link_conditions = link.link_conditions or self.link_conditions
        if link.cut or rng.random() < link_conditions.lose:
            if link_conditions.streams:
                self._break(link, lingering=False)
            return
        for _ in range(2 if rng.random() < link_conditions.double and not link_conditions.streams else 1):
            delay_us = evenly(rng, *link_conditions.delay_us)
            if rng.random() < link_conditions.straggle:
                delay_us *= rng.randint(2, 100)
            if link_conditions.streams:
                arrival_us = link.last_us.get(stream, 0)
                if kernel.now_us + delay_us > arrival_us:
                    arrival_us = kernel.now_us + delay_us
                    link.last_us[stream] = arrival_us
                    if len(link.last_us) > STREAMS_MAX:
                        del link.last_us[next(iter(link.last_us))]
                delay_us = arrival_us - kernel.now_us
            connection = link.connection if link_conditions.streams else -1
            kernel.at(delay_us, self._arrive, source, target, link, connection, stream, message)

    def _arrive(self, source: int, target: int, link: Link, connection: int, stream: int, message: Any) -> None:
        if link.cut:
            return
        kernel, kind = self._kernel, type(message).__name__
        if connection != link.connection and connection >= 0:
            if connection < link.lost_below:
                return
            if not stream and connection < link.heard:
                kernel.seen["network: bytes of an old connection came after the new one's"] += 1
                return
            kernel.seen["network: bytes of an old connection came late"] += 1
        if self._triggers and (trigger := self._fired_trigger(source, target, message, stream)) is not None:
            kernel.note(f"ambush {trigger.kind} {source}>{target} {trigger.loses}")
            kernel.at(0, trigger.strike, source, target)
            if trigger.loses:
                self._break(link, lingering=False)
                return
        link.heard = max(link.heard, connection)
        kernel.note(f"{source}>{target} {kind} {message[0]}")
        kernel.seen[kind] += 1
        if stream:
            kernel.seen[kind_of(message)] += 1
        if kernel.tells:
            kernel.tell(f"{source}>{target} {words(message)}")
        self._receivers[target](source, message)

    def _fired_trigger(self, source: int, target: int, message: Any, stream: int) -> Trigger | None:
        """Remove and return the trigger that this message fires, if any."""
        kind = kind_of(message) if stream else type(message).__name__
        for trigger in self._triggers:
            if trigger.kind == kind and (source in trigger.nodes or target in trigger.nodes):
                self._triggers.remove(trigger)
                if self._kernel.now_us > trigger.until_us:
                    return None
                self._kernel.seen[f"trigger: {kind}"] += 1
                return trigger
        return None

    # --- faults

    def add_trigger(self, trigger: Trigger) -> None:
        """Add a trigger, which lasts until it fires or expires."""
        self._triggers.append(trigger)

    def cut(self, source: int, target: int) -> None:
        """Cut the link from `source` to `target`, losing the messages in flight."""
        link = self._links[source, target]
        link.cut = True
        self._break(link, lingering=False)

    def cut_each(self, pairs: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        """Cut these one-way links, and return those that were not cut already."""
        fresh = [pair for pair in pairs if not self._links[pair].cut]
        for pair in fresh:
            self.cut(*pair)
        return fresh

    def cut_off(self, nodes: list[int]) -> None:
        """Partition these nodes from all others."""
        for source, target in self._links:
            if (source in nodes) != (target in nodes):
                self.cut(source, target)

    def mend(self, links: Iterable[tuple[int, int]] | None = None) -> None:
        """Heal these links, or all, and reset them to the network's general conditions."""
        for pair in self._links if links is None else links:
            link = self._links[pair]
            if link.cut or link.link_conditions is not None:
                link.last_fault_us = self._kernel.now_us
            link.cut = False
            link.link_conditions = None

    def set_conditions(self, links: Iterable[tuple[int, int]], link_conditions: LinkConditions | None) -> None:
        """Give these links their own conditions until they are healed."""
        for pair in links:
            link = self._links[pair]
            link.link_conditions = link_conditions
            link.last_fault_us = self._kernel.now_us

    def reset(self, node: int, *, lingering: bool = False) -> None:
        """Break all connections of a node. The next messages open new ones.

        Args:
            node: the node.
            lingering: whether messages in flight may still arrive, until the new connection delivers one.

        """
        for (source, target), link in self._links.items():
            if node in (source, target):
                self._break(link, lingering=lingering)

    def arrived_by(self, end_us: int) -> None:
        """Deliver all messages in flight by that time, so that they no longer delay their streams either."""
        self._kernel.hasten(end_us, lambda action: action == self._arrive)
        for link in self._links.values():
            link.last_us = {stream: min(arrival_us, end_us) for stream, arrival_us in link.last_us.items()}

    def last_fault_us(self, one: int, other: int) -> int:
        """Return when the links between two nodes last had a fault, which may be now, or -1 if never."""
        links = self._links[one, other], self._links[other, one]
        if any(link.cut or link.link_conditions is not None for link in links):
            return self._kernel.now_us
        return max(link.last_fault_us for link in links)

    @property
    def links(self) -> list[tuple[int, int]]:
        """All links, as (source, target)."""
        return list(self._links)

    def _break(self, link: Link, *, lingering: bool) -> None:
        link.connection += 1
        link.last_fault_us = self._kernel.now_us
        if not lingering:
            link.lost_below = link.connection
        link.last_us.pop(0, None)  # a new connection does not wait for the old one


def evenly(rng: random.Random, low: int, high: int) -> int:
    """Return exactly what `rng.randint(low, high)` would, in a third of the time."""
    span = high - low + 1
    bits = span.bit_length()
    drawn = rng.getrandbits(bits)
    while drawn >= span:
        drawn = rng.getrandbits(bits)
    return low + drawn
