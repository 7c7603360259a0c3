# SPDX-License-Identifier: Apache-2.0
"""What may stand in the log as a command, and its bytes: the clients' own frames, and the few that a leader adds.

A leader's commands carry the ballot of their proposer inside the value, because apply judges them from the log alone:
the ballot of an entry may differ from replica to replica (whoever learned it late has it at a later ballot), its value
never does.
"""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias

from dthreading.wire import messages
from dthreading.wire.codec import TAGS, Codec
from replicas.objects.user_object import Ran

__all__ = [
    "Admit",
    "Adopt",
    "Audit",
    "Define",
    "Delete",
    "Dismiss",
    "Expire",
    "Forced",
    "Forget",
    "Hears",
    "Inherit",
    "Internal",
    "Logged",
    "Move",
    "Ran",
    "Reset",
    "Tick",
    "codec",
]


class Expire(NamedTuple):
    """The leader of ballot (round, replica) has not heard of `session` for its whole lease.

    Ignored unless that ballot is in force and `epoch` is the session's: a Resume that was chosen first has raised it.
    """

    session: int
    epoch: int
    round: int
    replica: int


class Reset(NamedTuple):
    """The leader of ballot (round, replica) has seen no session of `namespace` for one lease: its automatic objects go.

    Ignored unless that ballot is in force and `epoch` is the namespace's: a session that came since has raised it.
    """

    namespace: str
    epoch: int
    round: int
    replica: int


class Delete(NamedTuple):
    """An operator, or `dthreading.delete`, ends an object whatever its state. Its waiting callers are told."""

    namespace: str
    name: str


class Move(NamedTuple):
    """A named object goes on in another namespace, where its users look for it now. Those who look for it in the former
    one find it all the same.
    """

    namespace: str
    name: str
    to: str


class Inherit(NamedTuple):
    """Objects up to this number were made by programs of version 0.1.0. Said once; later ones change nothing."""

    until: int


class Admit(NamedTuple):
    """The replica of this directory shall have an id, and vote once it is near. The same directory has one id only.

    `replaces` is the member whose place it takes, or 0; `asked` says that an operator has named it.
    """

    address: str
    incarnation: bytes
    replaces: int
    asked: bool


class Dismiss(NamedTuple):
    """That newcomer shall not become a member."""

    replica: int


class Audit(NamedTuple):
    """A leader: these parts of the state, as they are in this slot, are to be compared by all replicas.

    Changes nothing, so to a replica that does not know it, it is nothing as well.
    """

    sessions: tuple[tuple[int, tuple[int, ...]], ...]
    """Each with some of its handles."""
    objects: tuple[int, ...]


class Define(NamedTuple):
    """From now on users may make objects of this class. Nothing, unless the machine version is 2 or more."""

    namespace: str
    version: int
    program: bytes
    replaces: bool
    """Another text of the same version gives way to it."""


class Forget(NamedTuple):
    """Nobody may make or call objects of that class any more."""

    namespace: str
    name: str


class Tick(NamedTuple):
    """A leader: it is so late, in milliseconds since 1970. For machine version 2 alone."""

    now_ms: int


class Adopt(NamedTuple):
    """A leader: this is the state at `slot`, as a compressed snapshot. Nothing, unless it is the next entry after that
    slot, at machine version 2.
    """

    slot: int
    state: bytes


class Hears(NamedTuple):
    """The leader of ballot (round, replica) may acknowledge keepalives of these sessions for as long as it leads, and
    of others only once it has said so. It says that even if there are none yet.

    Changes nothing of the state, so to a replica that does not know it, it is nothing as well.
    """

    sessions: tuple[int, ...]
    round: int
    replica: int


class Forced(NamedTuple):
    """An operator has taken from a session the lock with that fence, or all that it had (fence 0), or has deleted that
    object (session and fence 0), as an entry before this one did it. Changes nothing of the state, so to a replica that
    does not know it, it is nothing as well.
    """

    session: int
    namespace: str
    name: str
    fence: int
    by: str
    """Who that was, for people."""


Internal: TypeAlias = (
    Expire | Reset | Delete | Admit | Dismiss | Audit | Define | Forget | Tick | Move | Inherit | Hears | Forced
    | Ran | Adopt
)  # fmt: skip
Logged: TypeAlias = messages.Command | Internal

_CLIENT_TAGS: Final = {tag: cls for tag, cls in TAGS.items() if cls in messages.COMMANDS}
_INTERNAL_TAGS: Final[dict[int, type]] = {
    200: Expire, 201: Reset, 202: Delete, 203: Admit, 204: Dismiss, 205: Audit, 206: Define, 207: Forget, 208: Tick,
    209: Move, 210: Inherit, 211: Hears, 212: Forced, 213: Ran, 214: Adopt,
}  # fmt: skip

codec: Final[Codec[Logged]] = Codec(_CLIENT_TAGS | _INTERNAL_TAGS)
"""All that may stand in the log."""
