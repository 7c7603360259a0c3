# SPDX-License-Identifier: Apache-2.0
"""Stateless fuzz targets: the decoders, framing, both sides of the handshake, items and addresses.

A target is a function of a `random.Random`. One call is one case and returns the number of frames tried. On
failure it raises AssertionError or the exception that escaped. Cases count their work instead of timing it.
"""

import contextlib
import math
import random
from typing import Any, Final

import msgpack

from dthreading._system.modules import module_names
from dthreading.errors import LimitExceeded, NotAuthenticated, ProtocolError
from dthreading.wire import codec, limits, messages, values
from dthreading.wire.auth.handshake import (
    KEYED_NONCE_PREFIX,
    UNIX,
    UNIX_OF_OTHER_USER,
    Binding,
    Connector,
    HandshakeAcceptor,
)
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.codec import FrameDecoder
from replicas.daemon.sockets.link_protocol import Introduction, introductions
from replicas.machine import log_commands
from replicas.paxos.values import decode_ballot, decode_configuration, encode_configuration
from replicas.replica import peer_messages as peers
from tests.dthreading.wire import reference_schema
from tests.dthreading.wire.fuzzing import generators as words

CODECS: Final[dict[str, tuple[Any, dict[int, Any]]]] = {
    "client": (codec._codec, dict(codec.TAGS)),
    "command": (log_commands.codec, dict(log_commands.codec._checks.table)),
    "peer": (peers.codec, dict(peers.codec._checks.table)),
    "introduction": (introductions, {100: Introduction}),
}

BIG_INT: Final = 1


def reference(body: bytes, table: dict[int, Any]) -> Any:
    """The message according to the reference checks and msgpack's slowest, most cautious path; or None."""
    unpacker = msgpack.Unpacker(
        use_list=False,
        ext_hook=extension,
        max_array_len=limits.ELEMENTS_MAX,
        max_map_len=limits.ELEMENTS_MAX,
        max_buffer_size=len(body) + 1,
    )
    unpacker.feed(body)
    try:
        fields = unpacker.unpack()
        if unpacker.tell() != len(body) or type(fields) is not tuple or type(fields[0]) is not int:
            return None
        cls = table.get(fields[0])
        return None if cls is None else reference_schema.check(cls, fields[1:])
    except Exception:
        return None


def extension(code: int, data: bytes) -> int:
    if code != BIG_INT or len(data) > limits.INT_BYTES_MAX + 8:
        raise ValueError(code)
    return int.from_bytes(data, "big", signed=True)


def decode(rng: random.Random, name: str) -> int:
    """Gives a body to one of the decoders."""
    judge(words.body(rng, CODECS[name][1]), name)
    return 1


def judge(body: bytes, name: str) -> None:
    """Checks that the decoder agrees with the reference, and that the message round-trips."""
    decoder, table = CODECS[name]
    try:
        message = decoder.decode(body)
    except ProtocolError:
        if name not in {"peer", "introduction"} and len(body) < 4096:
            # Replicas' words have rules besides; and `check_cost` may refuse what only claims more than it has.
            expected = reference(body, table)
            assert expected is None, "refused, and nothing is wrong with it"
        return
    assert words.sight(message) == words.sight(reference(body, table)), "taken for something else"
    again = decoder.decode(decoder.encode(message))
    assert words.sight(again) == words.sight(message), "it does not come back as it was"


def client_frames(rng: random.Random) -> int:
    return decode(rng, "client")


def peer_frames(rng: random.Random) -> int:
    return decode(rng, "peer")


def command_frames(rng: random.Random) -> int:
    return decode(rng, "command")


def introductions(rng: random.Random) -> int:
    return decode(rng, "introduction")


def streams(rng: random.Random) -> int:
    """Frames in random chunks, perhaps with one bad length, decode alike and buffer at most one frame and one read."""
    most = rng.choice((1, 5, 64, 4096))
    bodies = [rng.randbytes(rng.randrange(1, most + 1)) for _ in range(rng.randrange(8))]
    whole = b"".join(len(body).to_bytes(4, "big") + body for body in bodies)
    bad = rng.random() < 0.5
    if bad:
        size = rng.choice((0, most + 1, 2**31, 2**32 - 1))
        whole += size.to_bytes(4, "big") + rng.randbytes(rng.randrange(20))
    decoder = FrameDecoder(most)
    got: list[bytes] = []
    at = 0
    refused = False
    while at < len(whole) and not refused:
        step = rng.choice((1, 1, 2, 3, 4, 5, 7, 100, 10_000))
        try:
            got += decoder.feed(whole[at : at + step])
        except ProtocolError:
            refused = True
        refused = refused or decoder.broken is not None
        assert len(decoder._buffer) <= most + 4 + step, "it keeps more than it may"
        at += step
    assert got == bodies
    assert refused == bad
    assert refused or len(decoder._buffer) == 0
    return len(bodies) + bad


BINDINGS: Final = (
    UNIX,
    Binding.to_address(("127.0.0.1", 7450)),
    Binding.to_address(("10.0.0.1", 7450)),
    Binding.to_certificate(b"certificate"),
)


def acceptors(rng: random.Random) -> int:
    """No sequence of a connector's messages is accepted without the secret, or raises another error."""
    acceptor = HandshakeAcceptor(Keys.of(b"s" * 32), rng.randbytes(16), rng.choice(BINDINGS))
    table = {tag: cls for tag, cls in codec.TAGS.items() if tag < 10}
    count = rng.randrange(1, 6)
    for _ in range(count):
        try:
            body = codec.encode(greeting(rng)) if rng.random() < 0.5 else words.body(rng, table)
            answer = acceptor.step(codec.decode(body))
        except ProtocolError:
            continue  # the connection would be cut; going on is harder for us than that
        assert answer is not None, "let in"
        assert len(codec.encode(answer)) <= limits.HANDSHAKE_FRAME_BYTES_MAX
        assert acceptor.role is None
    return count


def greeting(rng: random.Random) -> Any:
    """A handshake frame with one wrong field, or none."""
    hello = messages.Hello(
        messages.PROTOCOL_MAGIC, messages.PROTOCOL_VERSION, rng.randrange(3), KEYED_NONCE_PREFIX.ljust(16, b"n")
    )
    match rng.randrange(5):
        case 0:
            return hello
        case 1:
            return hello._replace(version=words.integer(rng))
        case 2:
            return hello._replace(role=words.integer(rng), nonce=rng.randbytes(rng.choice((0, 15, 16, 17))))
        case 3:
            return messages.Proof(rng.randbytes(rng.choice((0, 31, 32))))
        case _:
            return words.message(
                rng, rng.choice([messages.Hello, messages.Proof, messages.Challenge, messages.Rejected])
            )


def connectors(rng: random.Random) -> int:
    """Whatever an acceptor says: a connector proves nothing to one that does not know the secret. (It need not where
    the kernel says that it is our own user's.)
    """
    connector = Connector(messages.ConnectorRole.CLIENT, Key.of(b"s" * 32), b"n" * 16)
    connector.hello(rng.choice([UNIX_OF_OTHER_USER if binding == UNIX else binding for binding in BINDINGS]))
    challenge = words.message(rng, rng.choice((messages.Challenge, messages.BoundChallenge)))
    try:
        connector.answer_challenge(challenge)
    except NotAuthenticated:
        assert not connector.trusts_acceptor
        return 1
    raise AssertionError("it trusted an unauthenticated peer")


def items(rng: random.Random) -> int:
    """Plain items come back as they were; damaged ones, and those of a newer version, are told apart and end nothing.

    Pickled items are left out: they run code by their nature, and only clients that know the secret make them.
    """
    item = words.plain(rng, depth=4) if rng.random() < 0.9 else words.deep(rng)
    body = values.encode_item(item)
    if body[:1] == values.PLAIN:
        back = values.decode_item(body)
        assert words.sight(back) == words.sight(item)
        with contextlib.suppress(ProtocolError, TypeError):
            values.decode_item(values.PLAIN + words.damaged(rng, body[1:]))
    with contextlib.suppress(ProtocolError, TypeError):
        values.decode_item(values.PLAIN + words.hostile(rng))
        values.decode_item(rng.choice((b"", b"s", b"x")) + b"rest")
    return 3


def priorities(rng: random.Random) -> int:
    """A replica accepts every priority that `priority_of` returns."""
    item = words.plain(rng, depth=4) if rng.random() < 0.8 else words.deep(rng)
    try:
        priority = values.priority_of(item)
    except TypeError, ValueError:
        return 1
    call = messages.Call(1, 1, 1, 1, "put", (True, b"", priority), False)
    try:
        body = codec.pack_call((15, *call[:-1]))  # a call outside any block omits its last field
    except LimitExceeded:
        return 1
    assert codec.decode(body) == call
    return 1


def modules(rng: random.Random) -> int:
    """Any globals give a name or None, and any name gives a module or None."""
    named = {
        key: rng.choice((words.plain(rng), words.text(rng), "__main__", "__mp_main__", "/a/b/__main__.py", "<stdin>"))
        for key in ("__name__", "__spec__", "__file__")
        if rng.random() < 0.8
    }
    name = module_names.module_name(named)
    assert name is None or isinstance(name, str)
    module_names.find_module(words.text(rng))
    return 1


def entries(rng: random.Random) -> int:
    """Bytes for the decoders of consensus entries. They may raise only what the check of peers' messages catches."""
    from replicas.paxos.values import Configuration
    from replicas.replica.peer_messages import _check_entry

    configuration = words.message(rng, Configuration)
    members = tuple(member._replace(id=abs(member.id) % 2**64) for member in configuration.members)
    body = encode_configuration(configuration._replace(epoch=abs(configuration.epoch) % 2**64, members=members))
    assert decode_configuration(body).members == members
    value = words.damaged(rng, body) if rng.random() < 0.7 else rng.randbytes(rng.randrange(40))
    for kind in range(5):
        problem = _check_entry(kind, value)
        if problem is None and kind == 2:
            assert decode_configuration(value).quorum >= 1
        if problem is None and kind == 3:
            assert not math.isnan(decode_ballot(value).round)
    return 5


STATELESS: Final = {
    "client": client_frames,
    "peer": peer_frames,
    "command": command_frames,
    "introduction": introductions,
    "stream": streams,
    "acceptor": acceptors,
    "connector": connectors,
    "item": items,
    "priority": priorities,
    "module": modules,
    "entry": entries,
}
