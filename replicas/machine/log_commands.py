# SPDX-License-Identifier: Apache-2.0
"""The commands in the log and their encoding: clients' own frames, and those that a leader adds.

A leader's commands carry the proposer's ballot inside the value. The ballot of an entry may differ between replicas
(one that learned it late has a later ballot), so apply must not depend on it; the value never differs.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple, TypeAlias

from dthreading.errors import ProtocolError
from dthreading.wire import messages
from dthreading.wire.codec import TAGS, Codec, pack
from replicas.objects.clock import Time
from replicas.objects.kinds.user_object import Ran

__all__ = [
    "ENDING",
    "Admit",
    "Adopt",
    "Audit",
    "Define",
    "Delete",
    "Died",
    "Dismiss",
    "Expire",
    "Finish",
    "Forced",
    "Forget",
    "Hears",
    "Inherit",
    "Logged",
    "Move",
    "Ran",
    "Reset",
    "Tick",
    "Time",
    "codec",
    "decode_or_none",
    "may_be_method_call",
]


class Expire(NamedTuple):
    """The leader of ballot (round, replica) has not heard from `session` for a whole lease.

    Ignored unless that ballot is in force and `epoch` is the session's: a Resume that was chosen first has raised it.
    """

    session: int
    epoch: int
    round: int
    replica: int


class Died(NamedTuple):
    """An `Expire` for a process that is known to have exited. From machine version 5 on."""

    session: int
    epoch: int
    round: int
    replica: int


class Reset(NamedTuple):
    """Drops what an idle owner has: a namespace that has had no session for one lease, or any to make room.

    Ignored unless the ballot (round, replica) is in force and `epoch` is the owner's: a session that joined since has
    raised it.
    """

    owner: str
    epoch: int
    round: int
    replica: int


class Finish(NamedTuple):
    """An idle run or process is taken to have ended `ago_ms` before the preceding `Time`. Ignored as a `Reset` is, and
    below machine version 5.
    """

    owner: str
    epoch: int
    ago_ms: int
    round: int
    replica: int


class Delete(NamedTuple):
    """An operator, or `dthreading.delete`, drops an object whatever its state. Its waiters get an error."""

    namespace: str
    name: str


class Move(NamedTuple):
    """Moves a named object to another namespace. Look-ups in the old namespace still find it."""

    namespace: str
    name: str
    to: str


class Inherit(NamedTuple):
    """Objects up to this number were made by programs of version 0.1.0. Only the first such entry counts."""

    until: int


class Admit(NamedTuple):
    """Gives an id to the replica of this data directory, which becomes a member once it has caught up. A directory gets
    only one id.

    `replaces` is the member whose place it takes, or 0; `asked` says that an operator has named it.
    """

    address: str
    incarnation: bytes
    replaces: int
    asked: bool


class Dismiss(NamedTuple):
    """Cancels the admission of a learner."""

    replica: int


class Audit(NamedTuple):
    """All replicas compare these parts of the state, as of this slot.

    It changes no state, so older replicas can ignore it.
    """

    sessions: tuple[tuple[int, tuple[int, ...]], ...]
    """Each with some of its handles."""
    objects: tuple[int, ...]


class Define(NamedTuple):
    """Adds or replaces a user's class. Ignored below machine version 2."""

    namespace: str
    version: int
    program: bytes
    replaces: bool
    """Whether it may replace different code with the same version."""


class Forget(NamedTuple):
    """Removes a user's class: its objects can no longer be made or called."""

    namespace: str
    name: str


class Tick(NamedTuple):
    """The leader's time, in milliseconds since 1970. Only in machine version 2."""

    now_ms: int


class Adopt(NamedTuple):
    """Replaces the state with the leader's, as a compressed snapshot of `slot`. Ignored unless it directly follows that
    slot, in machine version 2.
    """

    slot: int
    state: bytes


class Hears(NamedTuple):
    """The leader of ballot (round, replica) may acknowledge keepalives of these sessions for as long as it leads, and
    of others only after it has logged them too. It logs one even if there are no sessions yet.

    It changes no state, so older replicas can ignore it.
    """

    sessions: tuple[int, ...]
    round: int
    replica: int


class Forced(NamedTuple):
    """Records what an operator did by an earlier entry: released a session's hold with that fence, ended the session
    (fence 0), or deleted the object (session and fence 0).

    It changes no state, so older replicas can ignore it.
    """

    session: int
    namespace: str
    name: str
    fence: int
    by: str
    """The operator, for display."""


Logged: TypeAlias = (
    messages.Command | Expire | Reset | Delete | Admit | Dismiss | Audit | Define | Forget | Tick | Move | Inherit
    | Hears | Forced | Ran | Adopt | Time | Died | Finish
)  # fmt: skip

_CLIENT_TAGS: Final[dict[int, Any]] = {tag: cls for tag, cls in TAGS.items() if cls in messages.COMMANDS}
_INTERNAL_TAGS: Final[dict[int, type]] = {
    200: Expire, 201: Reset, 202: Delete, 203: Admit, 204: Dismiss, 205: Audit, 206: Define, 207: Forget, 208: Tick,
    209: Move, 210: Inherit, 211: Hears, 212: Forced, 213: Ran, 214: Adopt, 215: Time, 216: Died,
    217: Finish,
}  # fmt: skip

codec: Final[Codec[Logged]] = Codec(_CLIENT_TAGS | _INTERNAL_TAGS)
"""Encodes and decodes every command of the log."""


def decode_or_none(body: bytes) -> Logged | None:
    """The command; None for bytes that are none, which every replica ignores."""
    try:
        return codec.decode(body)
    except ProtocolError:
        return None


ENDING: Final = tuple(
    bytes([0x90 + 1 + len(cls._fields)]) + pack(tag)  # msgpack's header of a short array, and the tag
    for tag, cls in (_CLIENT_TAGS | _INTERNAL_TAGS).items()
    if cls in {messages.Attach, messages.Close, Expire, Finish}
)
"""The first bytes of the commands that may end a session or a run. Much cheaper to test than decoding."""


def may_be_method_call(body: bytes) -> bool:
    """False if it is no call of a user's method. Much cheaper than decoding (see the benchmark `opcodes`)."""
    return body.find(b"\xa4call", 0, 64) >= 0  # the operation, as msgpack has it
