# SPDX-License-Identifier: Apache-2.0
"""The messages between clients and replicas, one class each.

They are named tuples, not dataclasses: a frame is the msgpack array `[tag, *fields]`, so encoding is one `packb` and
decoding one call of the class, at a third of the cost of a frozen dataclass. Every message that changes replicated
state names its session, so the frame body *is* the command in the log: a replica checks it on arrival and passes the
bytes on unchanged.

A connection goes through `Hello` -> `BoundChallenge` -> `Proof` -> `Welcome`, and then carries one session's traffic:

    client                                   replica
    Open | Resume                     ->
                                      <-     Opened | Resumed | Ended
    Attach, Call, Withdraw, ...       ->
                                      <-     Reply (an answer, an error, or "parked")
    Keepalive                         ->
                                      <-     Alive (only once a quorum round that began after it confirmed the leader)
"""

# No `from __future__ import annotations`: it makes each field's type a string, which is compiled at import, and
# again when the first message of its class comes.

from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeAlias

PROTOCOL_MAGIC: Final = "dthreading"
PROTOCOL_VERSION: Final = 1
"""Raised when a frame's meaning changes. The acceptor takes the connector's version or refuses it by name."""


class ConnectorRole(IntEnum):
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
    """The call waits in the replicated state; its answer comes in a later `Reply`. Or, with the `value` (answer,): the
    leader has ordered the call, and predicts that the later `Reply` will have this answer. Sent as PARKED, that
    prediction needs no message that older clients and replicas lack.
    """


# --- the handshake ------------------------------------------------------------------------------------------------


class Hello(NamedTuple):
    """Connector, first frame. `nonce` is 16 random bytes; `version` is the connector's protocol version."""

    magic: str
    version: int
    role: int
    nonce: bytes


class GrantHello(NamedTuple):
    """`Hello` of a connector that has a grant. `grant` is its text, without the key."""

    magic: str
    version: int
    role: int
    nonce: bytes
    grant: str


class Challenge(NamedTuple):
    """The acceptor's answer. `proof` shows that it knows the secret (empty where none is needed); `nonce` is for the
    connector's proof.
    """

    version: int
    nonce: bytes
    proof: bytes


class BoundChallenge(NamedTuple):
    """`Challenge` for a connector that knows bindings. `binding` is how the acceptor sees the connection; `proofs` has
    one proof for each secret that it accepts.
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
    """The caller stopped waiting. Consumes the call's number, whether or not the call has arrived.

    With `undo` whatever was granted is given back. Without it, the outcome (granted after all, or withdrawn) comes as
    the call's `Reply`.
    """

    session: int
    call_slot: int
    number: int
    undo: bool


WITHDRAWN: Final = ("runtime", "withdrawn by its caller: it has not happened, or was undone", ())
"""The answer stored in a call slot whose call was withdrawn before its object answered. It is read only by the client's
bookkeeping, and by a caller that asked for the outcome of a call that no replica had seen.
"""


class Acknowledge(NamedTuple):
    """These answers, pairs of (call slot, number), have reached the client, which now owns the items in them.

    Reusing a call slot acknowledges its previous answer implicitly, so this is for clients that exit or go idle after a
    get(). A replica logs it as a command of its own, and only if no such call has come.
    """

    session: int
    answers: tuple[tuple[int, int], ...]


# --- not logged: client -> replica --------------------------------------------------------------------------------


class Keepalive(NamedTuple):
    """`beat` counts up. The `Alive` that answers it extends the lease, counted from when this was *sent*."""

    session: int
    beat: int


class CloseAtEnd(NamedTuple):
    """The end of this connection is the end of the session: the process is exiting."""

    session: int


class StackReply(NamedTuple):
    """Answers `StackRequest(number)`: each thread's stack as "file:line", innermost first; empty if the thread has
    exited.
    """

    number: int
    places: tuple[tuple[str, ...], ...]


class Wait(NamedTuple):
    """A thread or task is blocked in this call, which has no timeout."""

    thread: int
    call_slot: int
    number: int
    may_signal: bool
    """It waits outside of `with`: if it holds the object itself, another thread may be meant to release it."""
    raises: bool
    """The call may be ended with `Deadlock`."""
    places: tuple[str, ...]


class Waits(NamedTuple):
    """Answers `Probe`, listing only threads that wait. `takers`: (object, thread, how many permits it has taken)."""

    session: int
    waits: tuple[Wait, ...]
    takers: tuple[tuple[int, int, int], ...]


class Query(NamedTuple):
    """An operator's query (role ADMIN): "status", "locks", ... Answered from one replica's state, without a quorum."""

    number: int
    name: str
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
    """The session does not exist: it was closed or it expired. Final."""

    session: int


class Reply(NamedTuple):
    """The answer to a call, or the notice that it is parked."""

    call_slot: int
    number: int
    status: int
    value: Any


class Alive(NamedTuple):
    """Answers `Keepalive(beat)`."""

    session: int
    beat: int


class StackRequest(NamedTuple):
    """An operator asks for the stacks of these threads, by the client's own numbers for them."""

    number: int
    threads: tuple[int, ...]


class Probe(NamedTuple):
    """Asks what these threads wait for, and those that have taken from these objects (number, namespace, name), since
    others wait for them. Like `Deadlocked`, sent only to clients with marked nonces: older ones do not know it.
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
    """Asks the session to give back the lock that it keeps under this token. Sent only to clients that keep one.

    The token 0 tells a client of version 0.2.0 or later to keep no lock on this connection; 0.2.0 ignores it.
    """

    token: int


class Leader(NamedTuple):
    """Who leads now ("" when unknown). Clients prefer the leader and move to it when it suits them."""

    address: str


class MoveOn(NamedTuple):
    """The sender cannot serve (it has no leader, was removed, or is stopping): try another replica."""

    reason: str


class Servers(NamedTuple):
    """The membership has changed: these are the addresses to try when this connection ends."""

    addresses: tuple[str, ...]


class QueryAnswer(NamedTuple):
    """Answers `Query(number)`; or, with the number `NOTICE`, gives a client a warning to log."""

    number: int
    value: Any


NOTICE: Final = 0
"""The number of a `QueryAnswer` on a client's connection. Clients up to 0.2.0 ignore it, but refuse a new message."""


class Lifetime(IntEnum):
    """How long an object's state lives when nobody is attached to it."""

    NAMED = 0
    """Given `name=`: until it is back in its initial state, or deleted."""
    AUTOMATIC = 1
    """Named after its place in a module: until no session of its namespace has lived for one lease."""
    PRIVATE = 2
    """Unique: while its creator's session or any attached session lives; never made anew."""


Handshake: TypeAlias = Hello | GrantHello | Challenge | BoundChallenge | Proof | Welcome | Rejected
Command: TypeAlias = Open | Resume | Close | Attach | Detach | Call | Withdraw | Acknowledge
ToReplica: TypeAlias = Command | Keepalive | CloseAtEnd | Waits | Query
ToClient: TypeAlias = (
    Opened | Resumed | Ended | Reply | Alive | StackRequest | Probe | Deadlocked | Recall
    | Leader | MoveOn | Servers | QueryAnswer | Rejected
)  # fmt: skip
Message: TypeAlias = Handshake | ToReplica | StackReply | ToClient

COMMANDS: Final = (Open, Resume, Close, Attach, Detach, Call, Withdraw, Acknowledge)
