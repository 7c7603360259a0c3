# SPDX-License-Identifier: Apache-2.0
"""Definitions of the Paxos model: the bounds of a search, a replica's events, and their readable forms."""

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from replicas.paxos.values import Ballot, Configuration, EntryKind, Member, decode_ballot, decode_configuration


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """The bounds of a search."""

    ballots: int
    """The number of ballots prepared by all replicas together."""
    slots: int
    """Commands are proposed up to this slot. LEADS entries go wherever the code puts them."""
    crashes: int = 0
    """The total number of crashes, at most `crashes_each` per replica. A replica restarts immediately."""
    crashes_each: int = 1
    slow_disk: bool = False
    """Whether a sync is a separate step, so that a crash can lose unsynced writes."""
    beats: int = 0
    """The heartbeats of each leadership. Entries and the chosen floor are sent even without any."""
    refusals: bool = False
    """Whether refusals of a low ballot are delivered."""
    catching_up: bool = True
    """Whether Fetch and Chosen are delivered."""
    pre_votes: bool = False
    """Whether pre-votes are modelled; otherwise each is granted immediately."""
    hand_overs: bool = False
    replicas: int = 3
    standing: tuple[int, ...] = ()
    """The replicas that may stand for election; empty means all."""
    members: tuple[int, ...] = ()
    """The initial members; empty means all. The other replicas are learners, which fetch the chosen entries."""
    changes: tuple[tuple[int, ...], ...] = ()
    """The memberships that a leader of the first epoch may propose, within `slots`."""


class Event(NamedTuple):
    """An event at a replica."""

    kind: str
    source: int = 0
    message: Any = None
    kept: int = 0

    def __str__(self) -> str:
        match self.kind:
            case "message":
                return f"hears from {self.source}: {short(self.message)}"
            case "ask":
                return f"is a learner and asks replica {self.source} for what is chosen"
            case "change":
                return f"proposes that the members be {', '.join(map(str, self.message))}"
            case "crash":
                return f"crashes, {self.kept} of its unsynced records survive, and starts again"
            case _:
                return WORDS[self.kind]


WORDS: Final = {
    "stand": "has heard no leader for long and stands for election",
    "propose": "proposes a command",
    "sync": "finishes its oldest sync",
    "beat": "sends a heartbeat",
    "hand over": "is told to hand over",
}


class Mail(NamedTuple):
    """A message in an inbox."""

    source: int
    message: Any

    def __str__(self) -> str:
        return short(self.message)


def short(message: Any) -> str:
    """Format a message without its predictable fields."""
    fields = []
    for name, value in message._asdict().items():
        if isinstance(value, Ballot):
            fields.append(f"{name}={dotted(value)}")
        elif name == "entries":
            fields.append(f"entries={[f'{e.slot}: {what(e.kind, e.value)} at {dotted(e.ballot)}' for e in value]}")
        elif name == "values":
            fields.append(f"values={[what(kind, v) for kind, v in zip(message.kinds, value, strict=True)]}")
        elif name not in {"kinds", "chain", "unknown", "next_slot", "transfer"}:
            fields.append(f"{name}={value}")
    return f"{type(message).__name__}({', '.join(fields)})"


def dotted(ballot: tuple[int, int]) -> str:
    """Format a ballot."""
    return f"{ballot[0]}.{ballot[1]}"


def what(kind: int, value: bytes) -> str:
    """Format an entry's value."""
    if kind == EntryKind.LEADS:
        return f"LEADS {dotted(decode_ballot(value))}"
    if kind == EntryKind.CONFIGURATION:
        configuration = decode_configuration(value)
        return f"members {', '.join(map(str, configuration.ids))} from epoch {configuration.epoch} on"
    return value.decode() if kind == EntryKind.COMMAND else EntryKind(kind).name


def configuration(epoch: int, ids: tuple[int, ...]) -> Configuration:
    """Return a configuration of the model's group."""
    return Configuration("scope", epoch, tuple(Member(number, "", b"") for number in ids), b"")
