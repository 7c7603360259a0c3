# SPDX-License-Identifier: Apache-2.0
"""Fuzz targets for well-formed messages with extreme values.

One such request, once in the log, has stopped a whole group permanently. Clients and operators send these
messages through the same checks as in the daemon. No replica may raise, or send a message that exceeds a frame or
that its receiver refuses. Peer addresses must be dialable, all states must be equal and survive a snapshot, no
object may be quarantined, and a well-behaved client must still be served.
See stateless_targets.py for the interface of a target.
"""

import random
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire import codec, limits
from dthreading.wire import messages as wire
from replicas.daemon.admin_queries import address_error
from replicas.daemon.settings.address import Address
from replicas.objects import KINDS, OPERATION_NAMES
from replicas.objects.base import Replicated
from tests.dthreading.wire.fuzzing import generators as words
from tests.dthreading.wire.fuzzing.stateful_targets import FROM_CLIENT, QUERIES, _Checked, _Scenario

STEPS: Final = 60
LARGE_BYTES: Final = 5_000_000
"""Characters of what is longer where it is shown: an error that names it fits no frame."""

HUGE: Final = 2 ** (8 * limits.INT_BYTES_MAX - 1)
INTS: Final = (*words.EDGES, HUGE - 1)
TOO_LARGE: Final = (HUGE, -HUGE - 1, 2 ** (8 * limits.INT_BYTES_MAX + 60))
"""Whoever calls with one is cut, so they are rare."""
FLOATS: Final = (0.0, -0.0, 1.5, 1e308, 5e-324, float("nan"), float("inf"), float("-inf"))
ADDRESSES: Final = (
    "h:1",
    "h:0",
    "r1",
    "[::1]:7",
    "unix:/x",
    "a..b:1",
    "h:65536",
    "\u2460:1",
    "h\0:1",
    "unix:/\0",
    ":1",
    "",
)


class _Framed(_Checked):
    """Checks that messages between replicas fit a frame, too."""

    def append(self, flight: tuple[int, int, Any]) -> None:
        from replicas.replica.peer_messages import codec as peers

        assert len(peers.encode(flight[2])) <= limits.FRAME_BYTES_MAX, type(flight[2]).__name__
        super().append(flight)


# --- absurd values ------------------------------------------------------------------------------------------------


def integer(rng: random.Random) -> int:
    """An edge value of either sign."""
    if rng.random() < 0.003:
        return rng.choice(TOO_LARGE)
    return rng.choice(INTS) * rng.choice((1, 1, -1)) if rng.random() < 0.5 else rng.randrange(-2, 4)


def length(rng: random.Random) -> int:
    """A length at or beyond a limit."""
    return rng.choice((0, 1, 2, limits.OP_BYTES_MAX + 1, 300, limits.NAME_BYTES_MAX, limits.NAME_BYTES_MAX + 1))


def text(rng: random.Random) -> str:
    """Characters that are longer in UTF-8 or when escaped; sometimes far more than any limit allows."""
    if rng.random() < 0.08:
        return rng.choice(("\0", "\ud7ff", "\u202e")) * LARGE_BYTES
    return rng.choice(("a", "9", "\0", "\n", "\u00b2", "\ud7ff", "\U0001f40d", "\u202e")) * length(rng)


def value(rng: random.Random, kind: type | None) -> Any:
    """A value of that type; for None, a nested value of any type."""
    match kind:
        case _ if kind is int:
            return integer(rng)
        case _ if kind is bool:
            return rng.random() < 0.5
        case _ if kind is str:
            return text(rng)
        case _ if kind is bytes:
            return b"\xdc" * (limits.ITEM_BYTES_MAX + rng.randrange(2) if rng.random() < 0.005 else length(rng))
        case _ if kind is type(None):
            return None
    return priority(rng, rng.choice((0, 1, 2, limits.NESTING_MAX - 2)))


def priority(rng: random.Random, depth: int) -> Any:
    """A priority that may or may not be comparable with others."""
    if depth and rng.random() < 0.8:
        return tuple(priority(rng, depth - 1) for _ in range(rng.choice((0, 1, 1, 2))))
    if rng.random() < 0.1:
        return (0,) * rng.choice((1000, limits.ELEMENTS_MAX))
    return rng.choice((rng.choice(FLOATS), integer(rng), rng.choice((True, None, "a", b"a", {}, (), {"k": ()}))))


def arguments_of_kind(rng: random.Random, kind: str) -> tuple[Any, ...]:
    """Arguments for making an object of that kind."""
    if rng.random() < 0.1:
        return tuple(value(rng, rng.choice((int, str, bytes, bool, None))) for _ in range(rng.randrange(4)))
    match kind:
        case "Semaphore" | "BoundedSemaphore" | "Barrier":
            return (integer(rng),)
        case "Queue" | "LifoQueue" | "PriorityQueue":
            return (integer(rng), rng.random() < 0.5)
        case "Condition":
            lock = rng.choice(("Lock", "RLock"))
            return tuple(text(rng) if rng.random() < 0.2 else word for word in ("n", lock, lock))
    return ()


def arguments_of_operation(rng: random.Random, target: object, operation: str) -> tuple[Any, ...]:
    """Arguments of the types that the operation takes."""
    known = target.operations.get(operation) if isinstance(target, Replicated) else None
    if known is None:
        return tuple(value(rng, rng.choice((int, str, bytes, bool))) for _ in range(rng.choice((0, 1, 3, 17))))
    kinds = [None if allowed is None else rng.choice(sorted(allowed, key=str)) for allowed in known.allowed]
    return tuple(value(rng, kind) for kind in kinds[: rng.randrange(known.least, known.most + 1)])


# --- who says them ------------------------------------------------------------------------------------------------


class _ExtremeScenario(_Scenario):
    """A group, an honest client, and connections that send extreme values."""

    damaged = 0.0

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng, rng.choice((1, 3)))
        self.group.queue = _Framed()
        self.operators = 0

    def garbage(self) -> None:
        if self.rng.random() < 0.15:
            self.ask()
            return
        super().garbage()
        self.group.deliver_all()
        self.listen()

    def message(self, connection: int) -> Any:
        rng = self.rng
        replica = self.group.replicas[self.connections[connection]]
        session = replica.clients.link(connection).session
        known = replica.machine.sessions.get(session) if session is not None else None
        if known is None or rng.random() < 0.02:
            if rng.random() < 0.8:
                return wire.Open(rng.randbytes(16), rng.choice((10_000, 10_000, integer(rng))), "n", "l")
            word = rng.choice((b"", rng.randbytes(16), b"x" * length(rng)))
            return wire.Open(word, integer(rng), rng.choice(("n", text(rng))), rng.choice(("l", text(rng))))
        call_slot, number = (
            rng.choice((rng.randrange(4), integer(rng))),
            rng.choice((rng.randrange(99), integer(rng))),
        )
        handle = rng.choice(list(known.handles)) if known.handles and rng.random() < 0.95 else integer(rng)
        match rng.choices(("Attach", "Call", "Withdraw", "any"), (6, 10 * bool(known.handles), 1, 1))[0]:
            case "Attach":
                kind = rng.choice((*sorted(KINDS), "Condition", "Condition"))
                name = rng.choice((kind, kind, kind, rng.choice("xyz"), kind + text(rng)))
                handle = known.handle_top + 1 if rng.random() < 0.98 else integer(rng)
                given = arguments_of_kind(rng, kind)
                lifetime = rng.randrange(3) if rng.random() < 0.95 else integer(rng)
                return wire.Attach(known.id, handle, rng.choice("nnm"), name, kind, given, lifetime, rng.random() < 0.9)
            case "Call":
                target = known.handles.get(handle)
                own = sorted(target.operations) if isinstance(target, Replicated) else []
                operation = rng.choice([*own, *own, rng.choice(sorted(OPERATION_NAMES))])
                given = arguments_of_operation(rng, target, operation)
                if operation in {"wait", "notify"} and given and rng.random() < 0.8:
                    given = (rng.choice([*known.handles, 0]), *given[1:])  # the lock's
                return wire.Call(known.id, call_slot, number, handle, operation, given, rng.random() < 0.5)
            case "Withdraw":
                return wire.Withdraw(known.id, call_slot, number, rng.random() < 0.5)
        message = words.message(rng, rng.choice(FROM_CLIENT))
        return message._replace(session=known.id) if hasattr(message, "session") else message

    def ask(self) -> None:
        """Sends an operator's query, but none that removes a member: the honest client is connected to one."""
        rng = self.rng
        self.operators += 1
        connection, home = -self.operators, rng.choice(list(self.group.replicas))
        name = rng.choice((*QUERIES, *QUERIES[4:], *["members." + text(rng)] * 3))
        target = rng.choice((text(rng), "0", "-1", "1" * 5000, "\u00b2", "\uff11", " 1"))
        address = rng.choice((*ADDRESSES, text(rng), text(rng) + ":1"))
        incarnation = rng.choice((b"i" * 16, rng.randbytes(16), b"i" * length(rng)))
        given: tuple[Any, ...] = {
            "members.add": (address, incarnation),
            "members.join": (address, incarnation, target, integer(rng)),
            "members.replace": (rng.choice((target, "1")), address, incarnation),
            "members.remove": (target,),
            "members.transfer": (target, integer(rng)),
            "delete": (text(rng), text(rng)),
        }.get(name, (value(rng, rng.choice((int, str, bytes, None))),) * rng.randrange(3))
        query = wire.Query(integer(rng), name, given)
        self.frames += 1
        try:
            body = codec.encode(query)
            heard = codec.decode(body)
            assert isinstance(heard, wire.Query)
            if len(body) <= limits.COMMAND_BYTES_MAX and not address_error(heard):
                self.group.replicas[home].on_client_message(connection, heard, body)
        except ProtocolError:
            pass
        self.group.deliver_all()
        self.group.replicas[home].client_gone(connection)

    def check(self) -> None:
        super().check()
        for outputs in self.group.outputs.values():
            for output in outputs:
                for replica, address in (output.links or {}).items():
                    if replica not in self.group.replicas:
                        Address.parse(address)


def absurd(rng: random.Random) -> int:
    """Messages of clients and operators with extreme values."""
    scenario = _ExtremeScenario(rng)
    for step in range(STEPS):
        scenario.garbage()
        if step % 20 == 19:
            scenario.group.pass_ms(rng.choice((20, 600)))
            scenario.listen()
            scenario.is_served()
    scenario.check()
    return scenario.frames


STATEFUL: Final = {"absurd": absurd}
