# SPDX-License-Identifier: Apache-2.0
"""The words that clients and replicas say to each other: one class a message, and their encoding. Nothing else lives
here.

Messages are named tuples, not dataclasses: a frame is the msgpack array `[tag, *fields]`, so encoding is one `packb`
of the
tuple itself and decoding one call of the class, which costs a third of filling a frozen dataclass (SPEED matters on
this path
alone). Every message that changes replicated state names its session itself, so the frame body *is* the command in
the log:
a replica checks it on arrival and then passes the bytes on as they are.

A connection goes through `Hello` -> `BoundChallenge` -> `Proof` -> `Welcome`, and then carries one session's traffic:

    client                                   replica
    Open | Resume                     ->
                                      <-     Opened | Resumed | Ended
    Attach, Call, Withdraw, ...       ->
                                      <-     Reply (an answer, an error, or "parked")
    Keepalive                         ->
                                      <-     Alive (only once a quorum round that began after it confirmed the leader)
"""

# Without `from __future__ import annotations`, which makes each field's type a text: that is compiled at import, and
# again when the first message of its class comes.

from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeAlias

PROTOCOL_MAGIC: Final = "dthreading"
PROTOCOL_VERSION: Final = 1
"""Raised when a frame's meaning changes. The acceptor takes the connector's version or refuses it by name."""


class Role(IntEnum):
    """What the connecting side is."""

    CLIENT = 0
    REPLICA = 1
    ADMIN = 2


class Status(IntEnum):
    """What a `Reply` means."""

    OK = 0
    ERROR = 1
    """`value` is (code, message, details): see `dthreading.errors.from_wire`."""
    PARKED = 2
    """The call waits in the replicated state; its answer comes in a later `Reply`. Or, with a `value`
    that is (answer,): it has its place in the leader's order, and that later `Reply` is foreseen to say so."""


# --- the handshake ------------------------------------------------------------------------------------------------


class Hello(NamedTuple):
    """Connector, first frame. `nonce` is 16 random bytes; `version` is the connector's protocol version."""

    magic: str
    version: int
    role: int
    nonce: bytes


class Claim(NamedTuple):
    """The same of a connector that has a grant, which is its text without the key."""

    magic: str
    version: int
    role: int
    nonce: bytes
    grant: str


class Challenge(NamedTuple):
    """Acceptor's answer. `proof` shows that it knows the secret (empty where none is needed), `nonce` asks for the
    same.
    """

    version: int
    nonce: bytes
    proof: bytes


class BoundChallenge(NamedTuple):
    """The same to a connector that knows bindings. `binding` is how the acceptor sees the connection; each of `proofs`
    is for one of the secrets that it accepts.
    """

    nonce: bytes
    binding: str
    proofs: tuple[bytes, ...]


class Proof(NamedTuple):
    """Connector's answer to the challenge: a MAC over both nonces, never the secret itself."""

    proof: bytes


class Welcome(NamedTuple):
    """Acceptor, last of the handshake. `cluster` is "" while the group is not formed; `leader` is "" when unknown."""

    cluster: str
    replica: int
    leader: str
    servers: tuple[str, ...]


class Rejected(NamedTuple):
    """Acceptor: this connection ends, and why. `code` is a code of `dthreading.errors`."""

    code: str
    reason: str


# --- commands: client -> replica, and into the log as they are ----------------------------------------------------


class Open(NamedTuple):
    """A new session. The same `nonce` twice is the same session (see `nonces`). `label` says who this is (program,
    host, pid), for people.
    """

    nonce: bytes
    ttl_ms: int
    namespace: str
    label: str


class Resume(NamedTuple):
    """The client of this session is back on a new connection; raises the session's lease epoch."""

    session: int
    nonce: bytes


class Close(NamedTuple):
    """The client is done: end the session now."""

    session: int


class Attach(NamedTuple):
    """From here on `handle` means this object in this session. Handles grow and are never reused, so a late copy is
    harmless.

    `lifetime` is a `Lifetime`; `create` is False where an object that is gone must not be made anew.
    """

    session: int
    handle: int
    namespace: str
    name: str
    kind: str
    arguments: tuple[Any, ...]
    lifetime: int
    create: bool


class Detach(NamedTuple):
    """Ends that one attachment."""

    session: int
    handle: int


class Call(NamedTuple):
    """One operation on one object. (session, call slot, number) names it for ever; numbers of a call slot grow, and may
    have gaps.

    `tell` asks for a PARKED reply when the call has to wait (a timed call starts its timer then), and when a release
    can be answered early.
    """

    session: int
    call_slot: int
    number: int
    handle: int
    operation: str
    arguments: tuple[Any, ...]
    tell: bool


class Withdraw(NamedTuple):
    """The caller stopped waiting. Consumes the number, seen or not. `undo`: the caller has gone, give back what was
    granted.

    Without `undo` the verdict (granted after all, or withdrawn) comes as the call's `Reply`.
    """

    session: int
    call_slot: int
    number: int
    undo: bool


WITHDRAWN: Final = ("runtime", "withdrawn by its caller: it has not happened, or was undone", ())
"""The answer that stands on a call slot whose call was withdrawn and not answered by its object. Nobody waits for it
but the client's own bookkeeping, and a caller that asked for the verdict of a call that no replica had seen.
"""


class Acknowledge(NamedTuple):
    """These answers, pairs of (call slot, number), have reached the client; items they carried are its own now.

    Reusing a call slot acknowledges its former answer by itself, so this is for clients that end, or go quiet, after a
    get(). A replica puts it into the log in words of its own, and only where no such call came.
    """

    session: int
    answers: tuple[tuple[int, int], ...]


# --- not logged: client -> replica --------------------------------------------------------------------------------


class Keepalive(NamedTuple):
    """`beat` grows by one each; the `Alive` that answers it extends the lease, counted from when this was *sent*."""

    session: int
    beat: int


class CloseAtEnd(NamedTuple):
    """The end of this connection is the end of the session: the process is exiting."""

    session: int


class Stands(NamedTuple):
    """Answers `Where(number)`: for each thread the lines that are being run there, innermost first, as "file:line";
    none where the thread has ended.
    """

    number: int
    places: tuple[tuple[str, ...], ...]


class Wait(NamedTuple):
    """A thread or task cannot go on before this call, which has no timeout, is answered."""

    thread: int
    call_slot: int
    number: int
    may_signal: bool
    """It waits outside of `with`: if for what it has itself, then perhaps for another thread to give that back."""
    raises: bool
    """The call may be ended with `Deadlock`."""
    places: tuple[str, ...]


class Waits(NamedTuple):
    """Answers `Probe`, of those alone that wait. `takers`: (object, thread, how many it has taken there)."""

    session: int
    waits: tuple[Wait, ...]
    takers: tuple[tuple[int, int, int], ...]


class Query(NamedTuple):
    """A person asks (role ADMIN): "status", "locks", ... Answered from one replica's own state, without a quorum."""

    number: int
    question: str
    arguments: tuple[Any, ...]


# --- replica -> client --------------------------------------------------------------------------------------------


class Opened(NamedTuple):
    """The session exists: its id is the slot of its opening."""

    nonce: bytes
    session: int
    ttl_ms: int


class Resumed(NamedTuple):
    """The session lives on, on this connection."""

    session: int


class Ended(NamedTuple):
    """Apply knows no such live session: it was closed or it expired. Final."""

    session: int


class Reply(NamedTuple):
    """The answer to a call, or the word that it is parked."""

    call_slot: int
    number: int
    status: int
    value: Any


class Alive(NamedTuple):
    """Answers `Keepalive(beat)`."""

    session: int
    beat: int


class Where(NamedTuple):
    """An operator asks where these threads of the program stand, by the numbers that it has given them. Not said to
    clients of version 0.1.0, which do not know the word.
    """

    number: int
    threads: tuple[int, ...]


class Probe(NamedTuple):
    """Others wait for these threads, and for who has taken something of these objects (number, namespace, name): what
    do they wait for? Said, as `Deadlocked` is, only to clients whose nonces are marked: others do not know the word.
    """

    threads: tuple[int, ...]
    objects: tuple[tuple[int, str, str], ...]


class Deadlocked(NamedTuple):
    """These calls, pairs of (call slot, number), are in a deadlock; `raising` has the one that is to end it, if any."""

    session: int
    calls: tuple[tuple[int, int], ...]
    raising: tuple[tuple[int, int], ...]
    text: str


class Recall(NamedTuple):
    """The lock that this session keeps under that token is wanted back. Said only to who has asked to keep one."""

    token: int


class Leader(NamedTuple):
    """Who leads now ("" when unknown). Clients prefer the leader and move to it when it suits them."""

    address: str


class MoveOn(NamedTuple):
    """The sender cannot serve (it hears no leader, or it was removed, or it is stopping): try the others."""

    reason: str


class Servers(NamedTuple):
    """The members of the group are others now, and listen at these addresses: where to go when this connection ends."""

    addresses: tuple[str, ...]


class Answer(NamedTuple):
    """Answers `Query(number)`."""

    number: int
    value: Any


class Lifetime(IntEnum):
    """How long an object's state lives when nobody is attached to it."""

    NAMED = 0
    """Given `name=`: until it is back in its initial state, or deleted."""
    AUTOMATIC = 1
    """Named after its place in a module: until no session of its namespace has lived for one lease."""
    PRIVATE = 2
    """Unique: while its creator's session or any attached session lives; never made anew."""


Handshake: TypeAlias = Hello | Claim | Challenge | BoundChallenge | Proof | Welcome | Rejected
Command: TypeAlias = Open | Resume | Close | Attach | Detach | Call | Withdraw | Acknowledge
ToReplica: TypeAlias = Command | Keepalive | CloseAtEnd | Waits | Query
ToClient: TypeAlias = (
    Opened | Resumed | Ended | Reply | Alive | Where | Probe | Deadlocked | Recall
    | Leader | MoveOn | Servers | Answer | Rejected
)  # fmt: skip
Message: TypeAlias = Handshake | ToReplica | Stands | ToClient

COMMANDS: Final = (Open, Resume, Close, Attach, Detach, Call, Withdraw, Acknowledge)
